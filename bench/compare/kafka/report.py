"""Turns samples into medians and ratios, and shows them as text and as a chart."""

from dataclasses import dataclass
from statistics import median

from loads import CLIENTS, SYSTEMS, Sample

METRICS = {
    "value": "records/s, or ms",
    "cpu_us_per_record": "server CPU, µs per record",
    "disk_bytes_per_record": "disk bytes written per record",
    "resident_mib": "resident MiB",
}
COLOURS = {"ringwood": "#1a7f5a", "kafka": "#59636e", "kafka-flush": "#b1bac4"}

# Above this share of the cores, a latency is mostly the wait for a core. The client needs some of them too.
CORE_SHARE_MAX = 0.8


@dataclass
class Row:
    metric: str
    client: str
    title: str
    is_latency: bool
    medians: dict[str, float]
    # Ringwood's median divided by that of each other system.
    ratios: dict[str, float]
    # Half the range of the rounds as a share of their median, for the system where it is largest.
    spread: float
    # Whether the JVMs were warm for all samples of the other systems.
    is_level: bool


def summarise(samples: list[Sample]) -> list[Row]:
    rows = []
    cold = {(it.client, it.title) for it in samples if it.system != "ringwood" and not it.is_level}
    for metric in METRICS:
        groups: dict[tuple[str, str, bool], dict[str, list[float]]] = {}
        for it in samples:
            if value := getattr(it, metric):
                groups.setdefault((it.client, it.title, it.is_latency), {}).setdefault(it.system, []).append(value)
        for key, values in sorted(groups.items(), key=lambda group: group[0][0]):
            medians = {system: median(values[system]) for system in SYSTEMS if system in values}
            if own := medians.get("ringwood"):
                ratios = {system: own / it for system, it in medians.items() if system != "ringwood"}
                spread = max((max(it) - min(it)) / 2 / median(it) for it in values.values())
                rows.append(Row(metric, *key, medians, ratios, spread, key[:2] not in cold))
    return rows


def saturation(sample: Sample, rate: int, core_count: int) -> str | None:
    """A caution, if the servers needed most of the cores for a fixed rate. A level figure can have that fault."""
    if sample.cpu_us_per_record is None:
        return None
    share = sample.cpu_us_per_record * rate / 1e6 / core_count
    if share <= CORE_SHARE_MAX:
        return None
    return f"SATURATED: {sample.system}, {sample.title}: the servers took {share:.0%} of the cores; use a lower rate"


def number(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def text(rows: list[Row]) -> str:
    lines, heading = [], None
    for row in rows:
        if heading != (row.metric, row.client):
            heading = (row.metric, row.client)
            lines += ["", f"{METRICS[row.metric]}; {CLIENTS[row.client]}"]
            lines.append(line("", ["Ringwood", "Kafka", "ratio", "with flush", "ratio", "spread"]))
        cells = [number(row.medians["ringwood"])]
        for system in ("kafka", "kafka-flush"):
            cells += [number(row.medians.get(system)), number(row.ratios.get(system))]
        lines.append(line(row.title, [*cells, f"±{row.spread:.0%}"]) + ("" if row.is_level else "  Kafka not level"))
    return "\n".join(lines)


def line(title: str, cells: list[str]) -> str:
    return f"  {title:34}" + "".join(f"{cell:>12}" for cell in cells)


def svg(rows: list[Row], caption: str) -> str:
    """A column for each client, and a group of bars for each load. Every group has its own scale."""
    left, column_width, bar_width, group_height = 230, 350, 180, 56
    rows = [row for row in rows if row.metric == "value"]
    titles, clients = list(dict.fromkeys(row.title for row in rows)), sorted({row.client for row in rows})
    width, height = left + column_width * max(2, len(clients)), 90 + group_height * len(titles)
    parts = [f'<rect width="{width}" height="{height}" rx="6" fill="#fff"/>']

    def label(x: float, y: float, words: str, weight: str = "normal") -> None:
        parts.append(f'<text x="{x:.0f}" y="{y}" font-weight="{weight}">{words}</text>')

    def bar(x: float, y: float, length: float, system: str) -> None:
        parts.append(f'<rect x="{x}" y="{y}" width="{length:.1f}" height="12" fill="{COLOURS[system]}"/>')

    legend = ["Ringwood (syncs every write)", "Kafka (syncs none)", SYSTEMS["kafka-flush"]]
    for index, (system, name) in enumerate(zip(SYSTEMS, legend, strict=True)):
        if any(system in row.medians for row in rows):
            bar(left + 210 * index, 14, 12, system)
            label(left + 210 * index + 18, 24, name)
    for index, client in enumerate(clients):
        label(left + column_width * index, 52, CLIENTS[client], "bold")
    for row in rows:
        x, y = left + column_width * clients.index(row.client), 64 + group_height * titles.index(row.title)
        if row is next(it for it in rows if it.title == row.title):
            label(14, y + 17, row.title)
            label(14, y + 32, "ms, lower is better" if row.is_latency else "records/s")
        for index, (system, value) in enumerate(row.medians.items()):
            length = bar_width * value / max(row.medians.values())
            bar(x, y + 15 * index, length, system)
            ratio = f" ({row.ratios['kafka']:.2g}× Kafka)" if system == "ringwood" and "kafka" in row.ratios else ""
            mark = "" if system == "ringwood" or row.is_level else " (not level)"
            label(x + length + 5, y + 15 * index + 10, number(value) + ratio + mark, "bold" if ratio else "normal")
    label(14, height - 12, caption)
    head = f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="11" fill="#1f2328"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {head}>', *parts, "</svg>\n"])
