// Machines by zone, with their tasks as tiles to scale.

import { amend, here, href } from "./address.js";
import { h, kept } from "./dom.js";
import { count, cpu, memory, number, percent, short } from "./format.js";
import { paged } from "./lists.js";
import { hue, machineName, machines, placedByMachine, room, sum, tally, zones } from "./model.js";
import { quiet, reasonOf, section, select, swatch } from "./widgets.js";

const ROWS = 4;
/** A task that claims next to nothing is still seen. */
const SHARE_MIN = 1 / 96;
const CARDS_MAX = 72;
const CARDS_BELOW_OVERVIEW = 9;
const LARGE_CARDS_MAX = 9;
const ZONES_MAX = 9;
const LEGEND_MAX = 16;
const CELL_PX = 8;

/** What tiles are sized by: unless the address says, by what is scarcer. @returns {Measure} */
export function measure() {
  const { by } = here.query;
  if (by === "cpu" || by === "memory") return by;
  return room("memory").share < room("cpu").share ? "memory" : "cpu";
}

/** @param {Machine} machine @param {Measure} by */
export const used = ({ has, left, offered }, by) =>
  has[by] ? 1 - (left[by] + (offered?.[by] ?? 0)) / has[by] : 0;
/** @param {Machine} machine */
export const offeredOn = ({ offered }) => offered && `${cpu(offered.cpu)} and ${memory(offered.memory)}`;
/** @param {Machine} machine */
export const tasksOn = ({ id }) => placedByMachine().get(id) ?? [];

/**
 * The machine is a strip folded into rows, and each task takes its share of the length.
 * Keyboards and screen readers reach the same tasks in the table on the machine's page.
 * @param {Machine} machine @param {Measure} by @param {boolean} isLarge
 */
export function tiles(machine, by, isLarge) {
  const { only } = here.query;
  const tasks = [...tasksOn(machine)].sort(
    (a, b) => b[by] - a[by] || (a.name + a.id < b.name + b.id ? -1 : 1),
  );
  /** @param {Task} task */
  const share = (task) => Math.max(SHARE_MIN, task[by] / machine.has[by] || 0);
  const scale = ROWS / Math.max(1, sum(tasks, share));
  const pieces = [];
  let at = 0;
  for (const task of tasks) {
    const end = at + share(task) * scale;
    const props = {
      href: href("tasks", task.id),
      tabindex: -1,
      title: `${task.name} ${short(task.id)}, ${[task.health, reasonOf(task)].filter(Boolean).join(": ")}\n${cpu(task.cpu)}, ${memory(task.memory)}`,
      class: only && only !== task.name ? `${task.health} faded` : task.health,
    };
    for (let piece = 0; end - at > 1e-6; piece++) {
      const row = Math.floor(at + 1e-6);
      const length = Math.min(end, row + 1) - at;
      const style = { ...hue(task.name), "--row": row, "--start": at - row, "--length": length };
      pieces.push(
        h("a.tile", { ...props, key: `${task.id} ${piece}`, style }, isLarge && length > 0.11 && task.name),
      );
      at += length;
    }
  }
  return h("div.tiles", { "aria-hidden": true, class: isLarge && "large" }, pieces);
}

/** @param {Machine} machine @param {Measure} by @param {boolean} isLarge */
function card(machine, by, isLarge) {
  const { id, state, left } = machine;
  const [name, full] = [machineName(id), percent(used(machine, by))];
  const rest = `${state === "active" ? ` of ${by} reserved` : ""}, ${count(tasksOn(machine).length, "task")}`;
  return h(
    "div.machine",
    { key: id, class: state },
    h(
      "a.name",
      { href: href("machines", id) },
      h("span", { title: name }, h("bdi", null, name)),
      h("span", null, state === "active" ? full : state),
      h("span.unseen", null, rest),
    ),
    tiles(machine, by, isLarge),
    isLarge && h("p", null, `${cpu(left.cpu)} and ${memory(left.memory)} free`),
    isLarge && machine.offered && h("p", null, `${offeredOn(machine)} offered to frameworks`),
  );
}

/** All machines of a large zone, a cell each: the fuller, the stronger. @param {Machine[]} all @param {Measure} by */
function overview(all, by) {
  const { only } = here.query;
  const across = Math.max(32, Math.ceil(Math.sqrt(all.length * 2)));
  const state = kept(`overview ${all[0].zone}`, () => ({ of: /** @type {unknown[]} */ ([]), pointed: "" }));
  /** @param {MouseEvent} event */
  const under = ({ target, offsetX, offsetY }) => {
    const size = /** @type {Element} */ (target).clientWidth / across;
    return all[Math.floor(offsetY / size) * across + Math.floor(offsetX / size)]?.id ?? "";
  };
  /** @param {HTMLCanvasElement} canvas */
  function drawn(canvas) {
    const of = [canvas, all, by, only];
    const pen = canvas.getContext("2d");
    if (!pen || of.every((part, place) => part === state.of[place])) return;
    state.of = of;
    [canvas.width, canvas.height] = [across * CELL_PX, Math.ceil(all.length / across) * CELL_PX];
    all.forEach((machine, place) => {
      const isActive = machine.state === "active";
      const isFaded = only && !tasksOn(machine).some(({ name }) => name === only);
      pen.fillStyle = isActive ? "#3a9c74" : "#e0702a";
      pen.globalAlpha = isFaded ? 0.06 : isActive ? 0.15 + 0.85 * used(machine, by) : 1;
      pen.fillRect(
        (place % across) * CELL_PX,
        Math.floor(place / across) * CELL_PX,
        CELL_PX - 1,
        CELL_PX - 1,
      );
    });
  }
  return h("canvas.overview", {
    role: "img",
    "aria-label": `Reserved capacity of ${count(all.length, "machine")}`,
    title: machineName(state.pointed),
    drawn,
    onmousemove: (event) => (state.pointed = under(event)),
    onclick: (event) => under(event) && (location.hash = href("machines", under(event))),
  });
}

/** @param {Measure} by */
function legend(by) {
  const { only } = here.query;
  const names = [...tally().byName].sort((a, b) => b[1] - a[1]).map(([name]) => name);
  const shown = new Set([...names.slice(0, LEGEND_MAX), ...(only ? [only] : [])].sort());
  return h(
    "div.legend",
    null,
    [...shown].map((name) =>
      h(
        "button.plain",
        {
          key: name,
          "aria-pressed": String(name === only),
          onclick: () => amend({ only: name === only ? null : name }),
        },
        swatch(name),
        name,
      ),
    ),
    names.length > shown.size && quiet(`and ${number(names.length - shown.size)} more`),
    names.length > 0 && quiet(h("i.swatch.hollow"), "starting or stopping"),
    names.length > 0 && quiet(h("i.swatch.broken"), "unhealthy or unreachable"),
    h(
      "span.by",
      { key: "sized by" },
      quiet("A tile is a task, sized by "),
      select("Size tiles by", by === "cpu" ? "CPU" : by, ["CPU", "memory"], (value) =>
        amend({ by: value.toLowerCase() }),
      ),
    ),
  );
}

export function map() {
  const by = measure();
  const isLarge = machines().length <= LARGE_CARDS_MAX;
  const [someZones, zonePager] = paged("zones", zones(), ZONES_MAX);
  const size =
    machines().length <= CARDS_MAX ? CARDS_MAX : CARDS_BELOW_OVERVIEW * (zones().length > 1 ? 1 : 3);
  const shown = someZones.map(([zone, all]) => {
    const [some, pager] = paged(`zone ${zone}`, all, size);
    const tasks = sum(all, (machine) => tasksOn(machine).length);
    return section(
      zone || (zones().length > 1 ? "No zone" : "Machines"),
      `${count(all.length, "machine")} · ${count(tasks, "task")}`,
      pager && overview(all, by),
      h(
        "div.machines",
        { class: isLarge && "large" },
        some.map((machine) => card(machine, by, isLarge)),
      ),
      pager,
    );
  });
  return [h("div.zones", null, shown), zonePager, legend(by)];
}
