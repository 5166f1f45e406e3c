// A figure with its course over time.

import { h, kept } from "./dom.js";
import { clock } from "./format.js";
import { quiet } from "./widgets.js";

export const SAMPLES_MAX = 300;

/**
 * Pointing at the line shows the value there. The scale begins at zero.
 * @param {string} name
 * @param {Point[]} points
 * @param {(value: number) => string} format
 * @param {{value?: string, remark?: string, isBad?: boolean, of?: string, axis?: Axis}} [shown]
 *   the value, where it is not the last point's; `of` tells plots of one name apart
 */
export function plot(name, points, format, { value, remark, isBad, of, axis } = {}) {
  const pointer = kept(`plot ${name} ${of}`, () => ({ share: NaN }));
  const [first, last] = [points.at(0), points.at(-1)];
  const peak = Math.max(0, ...points.map((point) => point[1]));
  const { from = first?.[0] ?? 0, to = last?.[0] ?? 0, step = Infinity } = axis ?? {};
  /** @param {number[]} point */
  const x = ([time]) => (to > from ? Math.min(1, Math.max(0, (time - from) / (to - from))) : 0);
  const top = format(peak) === format(0) ? Infinity : peak; // what reads as nothing is drawn as nothing
  const starts = [...points.keys()].filter((n) => !n || points[n][0] - points[n - 1][0] > step);
  const runs = starts.map((start, n) => {
    const run = points.slice(start, starts[n + 1]);
    const line = run.map(
      (point) => `${(x(point) * 100).toFixed(2)},${(100 - (point[1] / top) * 100).toFixed(1)}`,
    );
    const end = axis ? x([run[run.length - 1][0] + step]) : 1;
    return { left: x(run[0]) * 100, line: `${line.join(" ")} H${end * 100}` };
  });
  const pointed = points.find((point) => x(point) >= pointer.share);
  /** @param {MouseEvent} event */
  function onmousemove(event) {
    const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    pointer.share = (event.clientX - box.left) / box.width;
  }
  return h(
    "figure.plot",
    { "aria-label": name, class: isBad && "bad" },
    h("figcaption", null, name),
    h(
      "p",
      null,
      h("b", null, pointed ? format(pointed[1]) : (value ?? (last ? format(last[1]) : "–"))),
      " ",
      quiet(pointed ? `at ${clock(pointed[0])}` : remark),
    ),
    h(
      "svg",
      {
        viewBox: "0 0 100 100",
        preserveAspectRatio: "none",
        "aria-hidden": true,
        onmousemove,
        onmouseleave: () => (pointer.share = NaN),
      },
      last && h("path.area", { d: runs.map(({ left, line }) => `M${left},100 ${line} V100`).join(" ") }),
      last && h("path.line", { d: runs.map(({ line }) => `M${line}`).join(" ") }),
      pointed && h("path.rule", { d: `M${x(pointed) * 100},0 V100` }),
    ),
    h("p.axis", null, quiet(first && `since ${clock(from)}`), quiet(first && `peak ${format(peak)}`)),
  );
}
