// Where a service is reached.

import { h } from "./dom.js";
import { healthOf, link, quiet, targetCounts, taskLink } from "./widgets.js";

/** A rule's host or path may be a pattern, and a task's port may speak anything. @param {Address} address */
function url({ protocol, host, port, path, task }) {
  const name = ["", "0.0.0.0", "::"].includes(host)
    ? location.hostname
    : host.includes(":")
      ? `[${host}]`
      : host;
  const scheme = task && protocol === "tcp" ? "http" : protocol;
  const text = `${scheme}://${name}:${port}${path.startsWith("/") ? path.replace(/\*$/, "") : "/"}`;
  if (!/^https?$/.test(scheme)) return h("code", null, `${name}:${port}/${protocol}`);
  const isPage = !/[*?]/.test(text) && URL.canParse(text);
  return h("code", null, isPage ? h("a", { href: text, target: "_blank", rel: "noreferrer" }, text) : text);
}

/** @param {Address} address */
const behind = ({ task, balancer = "", unserved, states = [] }) =>
  task
    ? quiet("task ", taskLink(task))
    : [
        unserved ? healthOf(unserved) : targetCounts(true, states),
        " ",
        quiet("balancer ", link("balancers", balancer)),
      ];

/** @param {Address[]} addresses */
export const reachedAt = (addresses) =>
  h(
    "ul.addresses",
    null,
    addresses.map((address) => h("li", null, url(address), h("span", null, behind(address)))),
  );
