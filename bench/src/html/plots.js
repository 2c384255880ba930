// Draws the curves of each figure from the data that stands in it.
(() => {
  "use strict";

  // Where a point stands, which points are named, and how.
  const overs = {
    percent: {
      place: (percent) => -Math.log10(1 - Math.min(percent, 99.9999) / 100),
      ticks: () => [0, 50, 90, 99, 99.9, 99.99],
      name: (percent) => `p${percent}`,
    },
    seconds: { place: (s) => s, name: (s) => `${+s.toFixed(2)} s` },
    rate: {
      place: (rate) => Math.log10(Math.max(rate, 1)),
      ticks: (rates) => rates,
      name: (rate) => (rate < 1000 ? `${rate}/s` : `${+(rate / 1000).toPrecision(3)}k/s`),
    },
  };

  const colour = (name) =>
    getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

  // A latency on its axis, in the largest unit that it fills.
  const round = (us) => {
    const [unit, name] = us < 1e3 ? [1, "us"] : us < 1e6 ? [1e3, "ms"] : [1e6, "s"];
    return `${+(us / unit).toPrecision(3)} ${name}`;
  };

  // A nanosecond to eleven days: a file that was edited must not keep a browser counting.
  const possible = (us) => Math.min(Math.max(us, 1e-3), 1e12);

  // Of latencies, by decades: 1, 2 and 5 of each, or 1 where there are many.
  const lines = (from, to) => {
    const steps = to / from < 2000 ? [1, 2, 5] : [1];
    const all = [];
    for (let decade = 10 ** Math.floor(Math.log10(from)); decade <= to; decade *= 10) {
      all.push(...steps.map((step) => step * decade));
    }
    return all.filter((us) => us >= from && us <= to);
  };

  const own = ({ look, colour: number }) =>
    ({ dashes: "ink", dots: "bad" })[look] ?? `curve-${(number % 7) + 1}`;

  const series = (curve) => {
    const { name, look } = curve;
    // Asked for at each drawing: light, dark and paper have their own.
    const stroke = () => colour(own(curve));
    return {
      label: name,
      stroke,
      width: { dots: 0, dotted: 1.25 }[look] ?? 2,
      dash: { dashes: [6, 5], dotted: [2, 3] }[look],
      spanGaps: look === "dashes",
      points: { show: { dashes: true, dots: true, dotted: false }[look], size: 7, stroke, fill: stroke },
      // What the pointer is at; without one there is nothing to say.
      value: (_, us, __, at) => (at == null ? "" : us == null ? "n/a" : round(us)),
    };
  };

  const draw = (figure) => {
    const { over, points, curves, mark, range_us } = JSON.parse(
      figure.querySelector("script").textContent,
    );
    const { place, ticks, name } = overs[over];
    const last = Math.max(...points);
    const named = ticks && ticks(points).filter((point) => point <= last);
    const axis = {
      stroke: () => colour("ink"),
      grid: { stroke: () => colour("rule"), width: 1 },
      ticks: { stroke: () => colour("rule"), width: 1 },
    };
    const options = {
      width: figure.clientWidth,
      height: Math.min(380, Math.max(240, figure.clientWidth * 0.42)),
      scales: {
        x: { time: false },
        y: {
          distr: 3,
          range: (_, ...own) => {
            const [least, most] = range_us || own;
            return [possible(least || 1) / 1.2, possible(most || 1) * 1.2];
          },
        },
      },
      axes: [
        {
          ...axis,
          splits: named && (() => named.map(place)),
          values: (_, places) => (named || places).map(name),
        },
        {
          ...axis,
          size: 60,
          splits: (_, __, from, to) => lines(from, to),
          filter: (_, all) => all,
          values: (_, all) => all.map(round),
        },
      ],
      series: [{ label: over, value: (u, _, __, at) => (at == null ? "" : name(points[at])) },
               ...curves.map(series)],
      legend: { markers: { width: 0, fill: (_, at) => `var(--${own(curves[at - 1])})` } },
      cursor: { drag: { x: false, y: false } },
      hooks: {
        draw: [
          (u) => {
            if (mark == null) return;
            const [point, what] = mark;
            const x = u.valToPos(place(point), "x", true);
            u.ctx.save();
            u.ctx.strokeStyle = u.ctx.fillStyle = colour("ink");
            u.ctx.textAlign = "left";
            u.ctx.fillText(what, x + 6 * devicePixelRatio, u.bbox.top + 14 * devicePixelRatio);
            u.ctx.setLineDash([2, 4]);
            u.ctx.beginPath();
            u.ctx.moveTo(x, u.bbox.top);
            u.ctx.lineTo(x, u.bbox.top + u.bbox.height);
            u.ctx.stroke();
            u.ctx.restore();
          },
        ],
      },
    };
    const data = [points.map(place), ...curves.map(({ us }) => us)];
    const plot = new uPlot(options, data, figure);
    new ResizeObserver(() => {
      if (figure.clientWidth !== plot.width) {
        plot.setSize({ width: figure.clientWidth, height: plot.height });
      }
    }).observe(figure);
    return plot;
  };

  const plots = [...document.querySelectorAll("figure.plot")].map(draw);
  // They say what is drawn now.
  document.querySelectorAll("details").forEach((table) => (table.open = false));
  const redraw = () => plots.forEach((plot) => plot.redraw());
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
  const onPaper = (is) => () => {
    document.documentElement.classList.toggle("paper", is);
    redraw();
  };
  addEventListener("beforeprint", onPaper(true));
  addEventListener("afterprint", onPaper(false));
})();
