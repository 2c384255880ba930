import unittest

import report
from loads import LOADS, Sample, selected
from warmth import WarmUp


def sample(value, title="delivery", is_latency=True, system="kafka", is_level=True):
    return Sample(system, "bench", title, value, is_latency, None, None, None, is_level)


def warmed(values, is_latency=True, compiler_share=0.01):
    warm_up = WarmUp()
    for value in values:
        warm_up.add([sample(value, is_latency=is_latency)], compiler_share)
    return warm_up


class Warmth(unittest.TestCase):
    def test_a_latency_is_level_only_once_it_has_stopped_falling(self):
        latencies = [72, 41, 25, 1.0, 0.88, 0.9, 0.85]
        verdicts = [warmed(latencies[:count]).is_level() for count in range(8)]
        self.assertEqual(verdicts, [False] * 7 + [True])

    def test_a_rising_rate_is_not_level_but_a_noisy_one_is(self):
        self.assertFalse(warmed([100, 130, 170], is_latency=False).is_level())
        self.assertTrue(warmed([100, 70, 105], is_latency=False).is_level())

    def test_a_figure_is_not_level_while_the_compilers_work(self):
        self.assertFalse(warmed([45, 44, 46], compiler_share=0.3).is_level())

    def test_each_figure_of_a_load_is_judged_by_itself(self):
        warm_up = WarmUp()
        for falling in 9, 6, 3:
            warm_up.add([sample(falling, "falling"), sample(5, "steady")], 0)
        self.assertFalse(warm_up.is_level())
        self.assertFalse(warm_up.is_figure_level("bench", "falling"))
        self.assertTrue(warm_up.is_figure_level("bench", "steady"))

    def test_the_text_and_the_chart_mark_only_rows_that_were_not_level(self):
        samples = [sample(1, title, system="ringwood") for title in ("cold", "warm")]
        rows = report.summarise([*samples, sample(50, "cold", is_level=False), sample(2, "warm")])
        marked = [line.split()[0] for line in report.text(rows).splitlines() if "Kafka not level" in line]
        self.assertEqual(marked, ["cold"])
        self.assertEqual(report.svg(rows, "").count("not level"), 1)

    def test_each_rate_and_number_of_subscribers_is_a_load_of_its_own(self):
        loads = selected(["delivery", "small"], [1000, 20000], [1, 4])
        self.assertEqual(len({load.title for _, load in loads}), 5)
        self.assertEqual(loads[-1], ("small", LOADS["small"]))


class Saturation(unittest.TestCase):
    def caution(self, cpu_us_per_record, rate, core_count):
        return report.saturation(Sample("kafka", "bench", "p50", 20, True, cpu_us_per_record, None, None), rate, core_count)

    def test_a_fixed_rate_that_takes_most_of_the_cores_is_marked(self):
        self.assertEqual(
            self.caution(1740, 1000, 2), "SATURATED: kafka, p50: the servers took 87% of the cores; use a lower rate"
        )
        self.assertIsNotNone(self.caution(90, 20_000, 2))

    def test_a_load_that_leaves_room_is_not_marked(self):
        for arguments in (1280, 1000, 2), (1740, 500, 2), (1740, 1000, 4), (None, 1000, 2):
            self.assertIsNone(self.caution(*arguments), arguments)
