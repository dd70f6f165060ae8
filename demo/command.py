"""The demo's command line: choose the node, run the demo, clean up, and exit with 0 if every check passed."""

import argparse
import asyncio
import shutil
import subprocess
from pathlib import Path
from typing import Final

from rich.console import Console

from demo import interrupts, real_node, simulated
from demo.pinned import COMETBFT, NotBuiltError, build, cached
from demo.stage import Stage
from demo.story import Story
from demo.view import LiveView, PlainView, View, show_summary
from judge.errors import NodeSideError

__all__ = ["main"]

_CHAIN_ID: Final = "demo-1"
_REPLICAS: Final = (1, 3, 5)
_DEFAULT_REPLICAS: Final = 3
_FRAMES_A_SECOND: Final = 8
_EXIT_BROKEN: Final = 1
_EXIT_USAGE: Final = 2


def arguments(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m demo",
        description="Run three cmkms replicas for a validator while one is killed and another is stopped.",
    )
    parser.add_argument("--seconds", type=float, default=18.0, help="how long to run the chain (default: 18)")
    parser.add_argument(
        "--replicas", type=_replicas, default=_DEFAULT_REPLICAS, help="cluster size; 1 runs a standalone replica"
    )
    parser.add_argument(
        "--transport", choices=["tcp", "unix"], default="tcp", help=("transport to the node (default: tcp)")
    )
    parser.add_argument("--plain", action="store_true", help="print plain lines, even on a terminal")
    parser.add_argument("--simulated", action="store_true", help="use the simulated node, even if cometbft is on PATH")
    parser.add_argument("--node", type=Path, metavar="FILE", help="use this cometbft executable as the node")
    parser.add_argument("--build-node", action="store_true", help=f"build {COMETBFT} with Go and use it as the node")
    return parser.parse_args(argv)


def _replicas(text: str) -> int:
    """Parse a cluster size that is small enough to run on one machine."""
    number = int(text)
    if number not in _REPLICAS:
        raise argparse.ArgumentTypeError(f"{number}: expected {', '.join(map(str, _REPLICAS))}")
    return number


def choose_node(wanted: argparse.Namespace, console: Console) -> Path | None:
    """Return the real node's executable, or None to use the simulated node."""
    if wanted.build_node:
        if cached(COMETBFT) is None and shutil.which("go"):
            console.print(f"building {COMETBFT} (first run only; this takes a minute or two) ...", highlight=False)
        return build(COMETBFT)
    if wanted.node is not None and shutil.which(wanted.node) is None:
        raise FileNotFoundError(f"--node {wanted.node}: no such executable")
    found = None if wanted.simulated else shutil.which(wanted.node or "cometbft")
    return Path(found) if found else None


async def perform(stage: Stage, story: Story, view: View, node: Path | None, transport: str) -> None:
    """Run the demo while refreshing the view, and cancel it on an interrupt."""
    address = "tcp://127.0.0.1:0" if transport == "tcp" else f"unix://{stage.directory}/node.sock"
    play = simulated.play(stage, story, address) if node is None else real_node.play(stage, story, address, node)
    show = asyncio.create_task(play)
    while not show.done() and not interrupts.is_pending():
        view.refresh()
        await asyncio.wait([show], timeout=1 / _FRAMES_A_SECOND)
    show.cancel()
    await show


def main(argv: list[str]) -> int:
    """Run the demo and return its exit code: 0 on success, 1 on failure, 2 if it cannot start, 130 on Ctrl-C."""
    wanted = arguments(argv)
    console = Console()
    try:
        node = choose_node(wanted, console)
    except (NotBuiltError, FileNotFoundError) as error:
        console.print(str(error), style="yellow", highlight=False)
        return _EXIT_USAGE
    interrupts.defer()
    with Stage(_CHAIN_ID, wanted.replicas) as stage:
        story = Story("cmkms demo", stage.chain_id, "not started", length=wanted.seconds)
        plain = wanted.plain or not console.is_terminal
        view = PlainView(story, console) if plain else LiveView(story, console)
        try:
            asyncio.run(perform(stage, story, view, node, wanted.transport))
        except asyncio.CancelledError:
            story.tell("interrupted; cleaning up")
            return interrupts.EXIT_INTERRUPTED
        except (NodeSideError, OSError, RuntimeError, subprocess.SubprocessError) as error:
            story.broken.append(str(error))
        finally:
            view.close()
        show_summary(story, console)
    return 0 if story.good else _EXIT_BROKEN
