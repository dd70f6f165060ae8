"""Record every scenario again."""

from tests.sim.scenarios import SCENARIOS, replay

for scenario in SCENARIOS:
    scenario.write_text(replay(scenario))
