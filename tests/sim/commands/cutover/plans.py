"""Generate a random sequence for a cutover: the quick start's way there and back, disturbed by a few kinds of step."""

from random import Random

from tests.sim.commands.plans import Plan

DEPLOYMENTS = tuple(
    f"{signer}-{source}{power}{visibility}"
    for signer in ("node", "tmkms")
    for source in ("own", "sentry")
    for power in ("", "-needed")
    for visibility in ("", "", "-hidden")
)
"""The names that `Setup.parse` accepts, each as often as it is meant to be chosen."""

_THERE = ("activate", "obey", "obey", "wait 5")
_BACK = ("export", "obey", "obey", "wait 3")
_AGAIN = ("stop old", "reclaim", "obey", "edit", "restart", "wait 5")
_MAX_DURABLE_STEPS = 10

_DISTURBANCES = (
    ("stop old",),
    ("start old",),
    ("crash old",),
    ("stop node",),
    ("start node",),
    ("crash node",),
    ("restart",),
    ("edit",),
    ("undo",),
    ("undo", "restart"),
    ("start spare",),
    ("start spare", "wait 2"),
    ("stop spare",),
    ("stop replica",),
    ("stop replica", "start replica"),
    ("activate",),
    ("export",),
    ("reclaim",),
    ("interrupt",),
    ("interrupt", "activate"),
    ("kill",),
    ("kill", "activate"),
    ("wait 2",),
    ("wait 12",),
    ("reboot",),
    ("snapshot",),
    ("restore",),
)
_MID_COMMAND = (
    *("kill", "kill", "interrupt", "snapshot", "snapshot", "activate", "export", "reclaim"),
    *("start old", "start old", "crash old", "start node", "undo", "start spare", "stop replica"),
)


def plan_for(seed, deployment=None):
    random = Random(seed)
    random_deployment = random.choice(DEPLOYMENTS)
    disturbances = random.sample(_DISTURBANCES, random.randint(2, 6))
    if random.random() < 0.3:
        disturbances += [("snapshot",), ("restore",)]
    rate = random.choice((0.15, 0.3, 0.6))
    steps = []
    for step in (*_THERE, *random.choice(((), _BACK, _BACK, (*_BACK, *_AGAIN, *_BACK)))):
        while random.random() < rate:
            steps += random.choice(disturbances)
        while step in {"activate", "export", "reclaim"} and random.random() < 0.5:
            steps.append(f"after {random.randint(1, _MAX_DURABLE_STEPS)} {random.choice(_MID_COMMAND)}")
        steps.append(step)
    if random.random() < 0.5:
        steps.append("restore")
    return Plan(deployment or random_deployment, seed, (*steps, "recover"))
