"""How sides take turns under a load, so that a noisy machine affects them all alike."""

import itertools
import statistics
from collections.abc import Callable
from dataclasses import dataclass

from harness import Failed, note
from measure import pinned
from sides import Testbed

CPU = "server_cpu_us_per_op"


@dataclass(frozen=True)
class Data:
    """What the servers hold. Here and below, `load` means options of `ringcached-bench load`."""

    load: str
    fill_load: str = "--requests 64"
    memory_mb: int = 1024
    overflows: bool = False


@dataclass(frozen=True)
class Contender:
    name: str
    # Starts a side on a testbed. Contenders with the same function share that side.
    start: Callable
    load: str = ""


@dataclass(frozen=True)
class Row:
    """One load. The first contender is compared with the others."""

    name: str
    data: Data
    contenders: list[Contender]
    load: str = ""


@dataclass
class Outcome:
    """The results of a row, by the name of each contender."""

    row: Row
    # Only known for data that overflows the memory.
    bytes_per_item: dict
    runs: dict

    def medians(self, figure):
        return {
            name: statistics.median(run[figure] or 0 for run in runs)
            for name, runs in self.runs.items()
        }

    def pairs(self, figure, baseline=None):
        """The figure of the first contender and of a baseline, by default the second, in each round."""
        first, second, *_ = self.runs
        return [
            (ours[figure], theirs[figure])
            for ours, theirs in zip(self.runs[first], self.runs[baseline or second], strict=True)
        ]

    def ratios(self, figure, baseline=None):
        return [ours / theirs for ours, theirs in self.pairs(figure, baseline)]


@dataclass(frozen=True)
class Suite:
    title: str
    rows: list[Row]
    load: str
    seconds: float = 4
    warms_up: bool = True
    server_threads: int = 1
    server_cores: tuple = ()
    load_cores: tuple = ()

    def measure(self, options, hosts=None):
        """Returns the outcome of each row. Neighbouring rows with the same data share their servers."""
        outcomes = []
        # A round that repeated an earlier sequence of keys would find them all. The fill uses seed 0.
        seeds = itertools.count(1)
        for data, group in itertools.groupby(self.rows, lambda row: row.data):
            rows = list(group)
            starts = dict.fromkeys(contender.start for row in rows for contender in row.contenders)
            with Testbed(
                options, data.memory_mb, threads=self.server_threads, hosts=hosts
            ) as testbed:
                with pinned(self.server_cores):
                    sides = {start: start(testbed) for start in starts}
                with pinned(self.load_cores):
                    bytes_per_item = {side.name: self._fill(side, data) for side in sides.values()}
                    outcomes += [
                        Outcome(row, bytes_per_item, self._take_turns(options, sides, row, seeds))
                        for row in rows
                    ]
        return outcomes

    def _fill(self, side, data):
        """Returns the memory per item, if the data overflows."""
        note(f"{self.title}: filling {side.name}")
        side.fill(self.load, data.load, data.fill_load, "--warm-up 0s")
        if not data.overflows:
            return None
        if not side.is_full():
            raise Failed(f"{side.name} evicts nothing, although its memory should be full")
        return side.bytes_per_item()

    def _take_turns(self, options, sides, row, seeds):
        note(f"{self.title}: {row.name}")
        seconds = options.seconds or self.seconds
        warm_up_s = min(seconds / 4, 1) if self.warms_up else 0
        runs = {contender.name: [] for contender in row.contenders}
        order = list(row.contenders)
        for seed in itertools.islice(seeds, options.rounds):
            timing = f"--duration {seconds}s --warm-up {warm_up_s}s --seed {seed}"
            for contender in order:
                side = sides[contender.start]
                runs[contender.name].append(
                    side.run(self.load, row.data.load, row.load, contender.load, timing)
                )
            order.reverse()
        return runs
