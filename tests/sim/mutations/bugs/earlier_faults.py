"""The faults with which cmkms once double-signed or let another signer do so, and the missing checks that would.

`tests/sim/commands` puts each one back, and has the sequence of commands that exposes it. Describing it here publishes
it.
"""

from dataclasses import replace

from tests.sim.commands import bugs as command_bugs
from tests.sim.commands.cutover import bugs as cutover_bugs
from tests.sim.mutations.bug import BUGS

_PROOF = "a guard with a doubt accepts a new vote only on proof"
_KNOWN_BOUND = "an export writes only a known bound on what the key has signed"
_NAMED_RESET = "a reset names the watermark that it discards"
_STOPPED = "a cutover takes the key only on evidence that the old signer has stopped"
_COVERED = "the old signer can sign again only from a state that covers every vote by cmkms"

DOUBLE_SIGNS = {
    "restore-without-rpc": (_PROOF, "Restored guards without `rpc` continue from their own records"),
    "restore-with-own-node": (_PROOF, "Restored guards without a sentry continue from their own records"),
    "needed-key-restored-behind-tip": (
        "proof is waived only for a guard that has the key's vote in the latest block",
        "Restored guards sign without proof whenever the chain needs the key",
    ),
    "needed-key-restored-with-own-node": (
        "a node that can be restored with the replica cannot waive proof",
        "A restored guard signs without proof on the word of the validator's own node",
    ),
    "confirmation-overrides-shown-vote": (
        "a confirmation does not open a round in which a node shows a vote that the guards lack",
        "A mistaken confirmation is accepted although the sentry contradicts it",
    ),
    "repeated-export": (_KNOWN_BOUND, "A second export omits what the next signer has signed since the first"),
    "export-by-one-guard": (
        "an export stops a majority of the guards",
        "A stopped member exports its own record while the others go on signing",
    ),
    "doubt-exported-while-sentry-is-down": (_KNOWN_BOUND, "Restored guards guess a bound while the sentry is down"),
    "doubt-exported-without-rpc": (_KNOWN_BOUND, "A restored guard without `rpc` guesses a bound"),
    "change-stores-unsigned-vote": (
        "a guard with a doubt adopts no vote from a new roster",
        "A membership change copies a vote that was never signed into restored guards, which repeat it",
    ),
    "revived-marker": (
        "a liveness marker vouches only for the state that it describes",
        "An offline command makes a reverted guard file match its liveness marker again",
    ),
    "old-reclaim-undoes-export": (
        "a stopped guard resumes only on a reclaim that came after its stop",
        "Guards resume on any reclaim with a higher counter, even one from before the export",
    ),
    "repeated-reset": (_NAMED_RESET, "Repeating a cluster's reset discards the restarted chain's votes"),
    "repeated-standalone-reset": (_NAMED_RESET, "Repeating a standalone reset discards the restarted chain's votes"),
    "cutover-beside-running-node": (_STOPPED, "A cutover takes another node's connection for the old node's restart"),
    "abandoned-cutover-takes-key": (_STOPPED, "A cutover that has once seen the old signer stopped never looks again"),
    "signer-restarts-as-key-moves": (_STOPPED, "A cutover misses a signer that restarts just before it loses its key"),
    "restored-cutover-is-repeated": (
        "a state file from before the boot may be from a snapshot",
        "A machine that was restored to before its cutover cuts over again from the old state",
    ),
    "state-beside-tmkms-configuration": (_COVERED, "An export writes a state file that tmkms never reads"),
    "reclaim-during-export": (_COVERED, "A reclaim lets cmkms sign on while an export is returning the key"),
    "reclaim-leaves-key": (_COVERED, "A reclaim leaves the key with the old signer, whose state then falls behind"),
}
"""The rule that each fault violates, and its effect."""

_FAULTS = command_bugs.BUGS | cutover_bugs.BUGS
for name, (rule, effect) in DOUBLE_SIGNS.items():
    BUGS[name.replace("-", " ")] = replace(_FAULTS[name], rule=rule, effect=effect)
