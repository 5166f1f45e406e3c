// A terminal in a container. The API process emulates it; this shows its screen and sends the keys.

import { get, post } from "./api.js";
import { h, kept, redraw } from "./dom.js";
import { messageOf, quoted, short } from "./format.js";
import { pause } from "./replica.js";
import { command, section, stickToEnd, synod } from "./widgets.js";

const FRAME_MS = 50;
/** As TERM=linux has them. @type {Record<string, string | undefined>} */
const KEYS = {
  Enter: "\r",
  Backspace: "\x7f",
  Tab: "\t",
  Escape: "\x1b",
  Home: "\x1b[1~",
  Insert: "\x1b[2~",
  Delete: "\x1b[3~",
  End: "\x1b[4~",
  PageUp: "\x1b[5~",
  PageDown: "\x1b[6~",
};
/** @type {Record<string, string | undefined>} */
const ARROWS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D" };

class Session {
  /** @type {Answers["terminal/screen"] | undefined} */
  screen;
  ended = "";
  columns = 0;
  #id = "";
  #unsent = "";
  #isSending = false;

  /** @param {Params} where @param {string} line @param {AbortSignal} signal */
  async run(where, line, signal) {
    const close = () => this.#id && post("terminal/close", { terminal: this.#id }).catch(() => {});
    addEventListener("pagehide", close, { signal });
    try {
      this.#id = (await post("terminal/open", { ...where, columns: this.columns }, line)).terminal;
      this.type("");
      while (!this.ended) {
        const paced = pause(FRAME_MS);
        this.screen = await get(
          "terminal/screen",
          { terminal: this.#id, version: this.screen?.version },
          signal,
        );
        this.ended ||= this.screen.ended;
        redraw();
        await paced;
      }
    } catch (error) {
      this.ended = messageOf(error);
    }
    close();
    redraw();
  }

  /** One request at a time, so that keys arrive in order. @param {string} text */
  async type(text) {
    this.#unsent += text;
    if (this.#isSending || !this.#id || this.ended) return;
    this.#isSending = true;
    try {
      do {
        const sent = this.#unsent;
        this.#unsent = "";
        await Promise.all([
          post("terminal/type", { terminal: this.#id, columns: this.columns }, sent),
          pause(FRAME_MS),
        ]);
      } while (this.#unsent);
    } catch (error) {
      this.ended ||= messageOf(error);
    }
    this.#isSending = false;
  }
}

/** Return what a key sends, unless it is plain text or the browser's. @param {KeyboardEvent} event */
function sequenceOf({ key, ctrlKey, altKey, shiftKey, metaKey, isComposing }, applicationKeys = false) {
  if (metaKey || isComposing || (shiftKey && (ctrlKey || key === "Tab" || key === "Insert")))
    return undefined;
  if (ctrlKey && !altKey && /^[a-uw-z[\\\]]$/.test(key)) return String.fromCharCode(key.charCodeAt(0) & 0x1f);
  return ARROWS[key] ? `\x1b${applicationKeys ? "O" : "["}${ARROWS[key]}` : KEYS[key];
}

/** @param {string} name */
function colour(name) {
  if (name === "default") return "";
  return /^[0-9a-f]{6}$/.test(name) ? `#${name}` : `var(--${name.replace("bright", "")})`;
}

/** @param {string} key @param {Params} where @param {string} line */
function screen(key, where, line) {
  const { session, signal } = kept(key, (signal) => ({ session: new Session(), signal }));
  /** @param {{target: HTMLInputElement, isComposing?: boolean}} event */
  function oninput({ target, isComposing }) {
    if (isComposing) return;
    session.type(target.value.replaceAll("\n", "\r"));
    target.value = "";
  }
  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const sequence = sequenceOf(event, session.screen?.applicationKeys);
    if (!sequence || session.ended) return;
    event.preventDefault();
    session.type(sequence);
  }
  /** @param {HTMLElement} keys which is one character wide */
  function drawn(keys) {
    const before = session.columns;
    session.columns = Math.max(
      20,
      Math.floor((keys.parentElement?.clientWidth ?? 0) / keys.getBoundingClientRect().width) - 6,
    );
    if (!before) {
      session.run(where, line, signal);
      keys.focus();
    } else if (session.columns !== before) session.type("");
  }
  const lines = (session.screen?.lines ?? []).map((runs) =>
    h(
      "div",
      null,
      runs.map(([text, front, back, styles]) =>
        h("span", { class: styles, style: { "--front": colour(front), "--back": colour(back) } }, text),
      ),
    ),
  );
  const onclick = () => getSelection()?.isCollapsed && document.getElementById("keys")?.focus();
  return [
    h(
      "div.terminal",
      { key, onclick },
      h("textarea", {
        id: "keys",
        "aria-label": "Terminal input",
        autocapitalize: "off",
        spellcheck: "false",
        oninput,
        oncompositionend: oninput,
        onkeydown,
        drawn,
      }),
      h("div.screen", { role: "log", "aria-label": "Terminal output", ...stickToEnd(key) }, lines),
    ),
    h(
      "p.quiet",
      { role: "status" },
      session.ended || "Shift+Tab leaves the terminal. Leaving the page ends the command.",
    ),
  ];
}

/** @param {Task} task @param {string} container */
export function terminal({ id }, container) {
  const key = `terminal ${id} ${container}`;
  const state = kept(key, () => ({ line: "sh", opened: 0 }));
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    state.opened++;
  };
  return section(
    "Terminal",
    null,
    h(
      "form.filter",
      { onsubmit },
      h("input", {
        "aria-label": "Command",
        required: true,
        value: state.line,
        oninput: (event) => (state.line = event.target.value),
      }),
      h("button", null, "Exec"),
    ),
    state.opened > 0 && screen(`${key} ${state.opened}`, { id, container }, state.line),
    command(`${synod(`exec ${short(id)} --container ${quoted(container)}`)} -- ${state.line}`),
  );
}
