// Draws each `figure.plot` with uPlot, from the JSON that plot.rs embeds in it.
(() => {
  "use strict";

  // For each kind of x axis: the position of a value, the values that get ticks, and their labels.
  const xAxes = {
    percent: {
      position: (percent) => -Math.log10(1 - Math.min(percent, 99.9999) / 100),
      ticks: () => [0, 50, 90, 99, 99.9, 99.99],
      name: (percent) => `p${percent}`,
    },
    seconds: { position: (s) => s, name: (s) => `${+s.toFixed(2)} s` },
    rate: {
      position: (rate) => Math.log10(Math.max(rate, 1)),
      ticks: (rates) => rates,
      name: (rate) => (rate < 1000 ? `${rate}/s` : `${+(rate / 1000).toPrecision(3)}k/s`),
    },
  };

  const colour = (name) =>
    getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

  // Formats a latency in us, ms or s, to three significant digits.
  const formatLatency = (us) => {
    const [unit, name] = us < 1e3 ? [1, "us"] : us < 1e6 ? [1e3, "ms"] : [1e6, "s"];
    return `${+(us / unit).toPrecision(3)} ${name}`;
  };

  // Limits the y axis to 1 ns .. 11 days, so that extreme data cannot make `gridLines` loop forever.
  const clamp = (us) => Math.min(Math.max(us, 1e-3), 1e12);

  // Grid lines at 1, 2 and 5 times each power of ten; for a wide range, only at the powers.
  const gridLines = (from, to) => {
    const steps = to / from < 2000 ? [1, 2, 5] : [1];
    const all = [];
    for (let decade = 10 ** Math.floor(Math.log10(from)); decade <= to; decade *= 10) {
      all.push(...steps.map((step) => step * decade));
    }
    return all.filter((us) => us >= from && us <= to);
  };

  const colourName = ({ style, colour: number }) =>
    ({ reference: "faint", dots: "bad" })[style] ?? `curve-${(number % 7) + 1}`;

  // The legend shows a piece of each line, as the top border of its marker.
  const legendMarkers = (curves) => ({
    width: (_, at) => ({ reference: 5, dots: 5 })[curves[at - 1].style] ?? 2,
    dash: (_, at) => ({ dashes: "dashed", dotted: "dotted", dots: "dotted" })[curves[at - 1].style] ?? "solid",
    stroke: (_, at) => `var(--${colourName(curves[at - 1])})`,
    fill: () => null,
  });

  const series = (curve) => {
    const { name, style } = curve;
    // Evaluated at each redraw, because the light, dark and print themes have different colours.
    const stroke = () => colour(colourName(curve));
    return {
      label: name,
      stroke,
      width: { reference: 5, dots: 0, dotted: 1.25 }[style] ?? 2,
      dash: { dashes: [6, 5], dotted: [2, 3] }[style],
      spanGaps: style === "reference",
      points: { show: { reference: true, dots: true, dotted: false }[style], size: 7, stroke, fill: stroke },
      // The legend shows the value under the pointer, and nothing without a pointer.
      value: (_, us, __, at) => (at == null ? "" : us == null ? "n/a" : formatLatency(us)),
    };
  };

  const draw = (figure) => {
    const { x_axis, points, curves, mark, range_us } = JSON.parse(
      figure.querySelector("script").textContent,
    );
    const { position, ticks, name } = xAxes[x_axis];
    const last = Math.max(...points);
    const tickValues = ticks && ticks(points).filter((point) => point <= last);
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
          range: (_, ...dataRange) => {
            const [min, max] = range_us || dataRange;
            return [clamp(min || 1) / 1.2, clamp(max || 1) * 1.2];
          },
        },
      },
      axes: [
        {
          ...axis,
          splits: tickValues && (() => tickValues.map(position)),
          values: (_, positions) => (tickValues || positions).map(name),
        },
        {
          ...axis,
          size: 60,
          splits: (_, __, from, to) => gridLines(from, to),
          filter: (_, all) => all,
          values: (_, all) => all.map(formatLatency),
        },
      ],
      series: [{ label: x_axis, value: (u, _, __, at) => (at == null ? "" : name(points[at])) },
               ...curves.map(series)],
      legend: { markers: legendMarkers(curves) },
      cursor: { drag: { x: false, y: false } },
      hooks: {
        draw: [
          (u) => {
            if (mark == null) return;
            const [point, what] = mark;
            const x = u.valToPos(position(point), "x", true);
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
    const data = [points.map(position), ...curves.map(({ us }) => us)];
    const plot = new uPlot(options, data, figure);
    new ResizeObserver(() => {
      if (figure.clientWidth !== plot.width) {
        plot.setSize({ width: figure.clientWidth, height: plot.height });
      }
    }).observe(figure);
    return plot;
  };

  const plots = [...document.querySelectorAll("figure.plot")].map(draw);
  // The tables repeat the plots' data, so collapse them once the plots are drawn.
  document.querySelectorAll("details").forEach((table) => (table.open = false));
  const redraw = () => plots.forEach((plot) => plot.redraw());
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
  const setPrinting = (isPrinting) => () => {
    document.documentElement.classList.toggle("paper", isPrinting);
    redraw();
  };
  addEventListener("beforeprint", setPrinting(true));
  addEventListener("afterprint", setPrinting(false));
})();
