"""Decides whether the JVMs are warm for a figure."""

from dataclasses import dataclass, field

from loads import Sample

# A figure is level when its last passes have not improved on the best earlier one by this factor,
GAIN_MAX = 1.1
LAST_PASS_COUNT = 2
# and the JIT compilers have taken at most this share of the servers' CPU time in the last pass. While they
# saturate the cores, a figure can stay bad for several passes.
COMPILER_SHARE_MAX = 0.05


@dataclass
class WarmUp:
    """The passes of one load."""

    # By client and title: the latency, or the time per record, in each pass.
    costs: dict[tuple[str, str], list[float]] = field(default_factory=dict)
    compiler_share: float = 1.0

    def add(self, samples: list[Sample], compiler_share: float) -> None:
        self.compiler_share = compiler_share
        for it in samples:
            self.costs.setdefault((it.client, it.title), []).append(it.value if it.is_latency else 1 / it.value)

    def is_figure_level(self, client: str, title: str) -> bool:
        costs = self.costs.get((client, title), [])
        earlier, last = costs[:-LAST_PASS_COUNT], costs[-LAST_PASS_COUNT:]
        if not earlier or self.compiler_share > COMPILER_SHARE_MAX:
            return False
        return min(earlier) < GAIN_MAX * min(last)

    def is_level(self) -> bool:
        return bool(self.costs) and all(self.is_figure_level(*figure) for figure in self.costs)

    def describe(self) -> str:
        series = [" ".join(f"{costs[0] / it:.2f}" for it in costs) for costs in self.costs.values()]
        verdict = "level" if self.is_level() else "NOT LEVEL"
        return f"{verdict}; relative speeds {', '.join(series)}; JIT {self.compiler_share:.0%} of the servers' CPU time"
