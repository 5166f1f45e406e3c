// A terminal in a container. The API process emulates it; this shows its screen and sends the keys.

import { get, post } from "./api.js";
import { h, kept, redraw } from "./dom.js";
import { styled } from "./escapes.js";
import { messageOf, quoted, short } from "./format.js";
import { isLive, pause } from "./replica.js";
import { command, note, section, stickToEnd, synod } from "./widgets.js";

const FRAME_MS = 50;
const IS_APPLE = /Mac|iP/.test(navigator.platform);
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

/** Return the key that is pressed with Alt as Meta, if one is. @param {KeyboardEvent} event */
function withMeta({ key, code }) {
  if (key === "Backspace") return KEYS.Backspace;
  const isAscii = /^[ -~]$/.test(key);
  if (!IS_APPLE) return isAscii ? key : undefined;
  return isAscii ? undefined : /^Key(.)$/.exec(code)?.[1].toLowerCase(); // Option also types @ and |
}

/** Return what a key sends, unless it is plain text or the browser's. @param {KeyboardEvent} event */
function sequenceOf(event, applicationKeys = false) {
  const { key, ctrlKey, altKey, shiftKey, metaKey, isComposing } = event;
  if (metaKey || isComposing || (shiftKey && (ctrlKey || key === "Tab" || key === "Insert")))
    return undefined;
  if (ctrlKey && !altKey && /^[a-uw-z[\\\]]$/.test(key)) return String.fromCharCode(key.charCodeAt(0) & 0x1f);
  if (altKey && !ctrlKey && withMeta(event)) return `\x1b${withMeta(event)}`;
  return ARROWS[key] ? `\x1b${applicationKeys ? "O" : "["}${ARROWS[key]}` : KEYS[key];
}

/** @typedef {{key: string, session: Session, where: Params, line: string, stop: AbortController}} Opened */
/** @typedef {{line: string, count: number, opened?: Opened}} Shell */

/** Return a task's shell, which lasts while its page is open, whatever moment that shows. @param {string} id */
export const shellOf = (id) =>
  kept(`shell ${id}`, (signal) => {
    /** @type {Shell} */
    const shell = { line: "sh", count: 0 };
    signal.addEventListener("abort", () => shell.opened?.stop.abort());
    return shell;
  });

/** @param {Opened} opened */
function screen({ key, session, where, line, stop: { signal } }) {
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
  const lines = (session.screen?.lines ?? []).map((runs) => h("div", null, runs.map(styled)));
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

/** @param {Shell} shell @param {string} id @param {string} container @param {boolean} mayExec */
export function terminal(shell, id, container, mayExec) {
  const { opened } = shell;
  if (opened && !isLive())
    return section(
      "Terminal",
      null,
      note(opened.session.ended || "It is still open. Go back to Live to use it."),
    );
  if (!opened && !mayExec) return null;
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    opened?.stop.abort();
    const [key, where] = [`terminal ${++shell.count}`, { id, container }];
    shell.opened = { key, where, line: shell.line, session: new Session(), stop: new AbortController() };
  };
  return section(
    "Terminal",
    opened && opened.where.container !== container && `in ${opened.where.container}`,
    mayExec &&
      h(
        "form.filter",
        { onsubmit },
        h("input", {
          "aria-label": "Command",
          required: true,
          value: shell.line,
          oninput: (event) => (shell.line = event.target.value),
        }),
        h("button", null, "Exec"),
      ),
    opened && screen(opened),
    command(`${synod(`exec ${short(id)} --container ${quoted(container)}`)} -- ${shell.line}`),
  );
}
