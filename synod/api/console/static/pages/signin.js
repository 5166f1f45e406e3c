import { here, readAddress } from "../address.js";
import { get, nowMs } from "../api.js";
import { h, redraw } from "../dom.js";
import { messageOf } from "../format.js";
import { hasKeys, keep, signIn, signOut } from "../signing.js";
import { command, note, problem } from "../widgets.js";

let trouble = "";

/** `synod console` hands over derived keys in the fragment, which browsers send to nobody. */
export function takeKeysFromAddress() {
  const { key, ...days } = here.query;
  if (here.section !== "sign-in") return;
  const isWhole =
    key && /^\w+$/.test(key) && Object.values(days).every((day) => /^[0-9a-f]{64}$/.test(day ?? ""));
  if (isWhole) keep({ accessKey: key, days: /** @type {Record<string, string>} */ (days) });
  history.replaceState(null, "", "#/cluster");
  readAddress();
}

/** @param {SubmitEvent & {target: HTMLFormElement}} event */
async function onsubmit(event) {
  event.preventDefault();
  const form = new FormData(event.target);
  try {
    await signIn(String(form.get("key")).trim(), String(form.get("secret")).trim(), nowMs());
    await get("session");
    location.reload();
  } catch (error) {
    signOut();
    trouble = /signature|token/i.test(messageOf(error))
      ? "That access key and secret were not accepted."
      : messageOf(error);
    redraw();
  }
}

function forget() {
  signOut();
  location.reload();
}

export const signInPage = () =>
  h(
    "main.signin",
    { key: "sign in" },
    h(
      "form.stack",
      { onsubmit },
      h("h1.brand", null, h("img", { src: "icon.svg", alt: "" }), "Sign in to Synod"),
      hasKeys() &&
        note(
          "The keys in this browser are no longer valid. ",
          h("button.plain", { type: "button", onclick: forget }, "Remove them"),
        ),
      h(
        "label",
        null,
        "Access key ID",
        h("input", { name: "key", required: true, pattern: "\\s*\\w+\\s*", autocomplete: "username" }),
      ),
      h(
        "label",
        null,
        "Secret access key",
        h("input", { name: "secret", type: "password", required: true, autocomplete: "current-password" }),
      ),
      problem(trouble),
      h("button.primary", null, "Sign in"),
      h(
        "div",
        null,
        note("The same keys as for aws-cli. An operator creates them:"),
        command("synod user create NAME --read-only"),
      ),
    ),
  );
