// What a page asks for beside the rows, again and again for as long as it is shown.

import { queryOf } from "./address.js";
import { clusterName, get } from "./api.js";
import { kept, redraw } from "./dom.js";
import { messageOf } from "./format.js";
import { pastRevision, pause, replica } from "./replica.js";

const RETRY_MS = 2000;
const REST = 3;
const REST_MS_MAX = 3000;

/**
 * Return the latest result of a step that is repeated. A slow one is repeated less often.
 * @template T
 * @param {string} key
 * @param {number} everyMs
 * @param {(before: T | undefined, signal: AbortSignal) => Promise<T>} step
 */
export function repeated(key, everyMs, step) {
  const latest = kept(`${clusterName()} ${key}`, (signal) => {
    const state = { value: /** @type {T | undefined} */ (undefined), trouble: "", step };
    (async () => {
      while (!signal.aborted) {
        const [began, { value, trouble }] = [performance.now(), state];
        try {
          if (!document.hidden) state.value = await state.step(value, signal);
          state.trouble = "";
        } catch (error) {
          state.trouble = messageOf(error);
        }
        if (state.value !== value || state.trouble !== trouble) redraw();
        const restMs = Math.min(REST_MS_MAX, REST * (performance.now() - began));
        await pause(state.trouble ? RETRY_MS : Math.max(everyMs, restMs));
      }
    })();
    return state;
  });
  latest.step = step;
  return latest;
}

/**
 * Return an answer that follows the revision shown.
 * @template {keyof Answers} N
 * @param {N} name @param {Params} [params]
 */
export function watch(name, params = {}, everyMs = 200) {
  /** @param {{revision?: number, answer: Answers[N]} | undefined} before @param {AbortSignal} signal */
  async function step(before, signal) {
    const revision = replica.head?.revision;
    if (before && before.revision === revision) return before;
    return { revision, answer: await get(name, { ...params, at: pastRevision() }, signal) };
  }
  const { value, trouble } = repeated(`${name}?${queryOf(params)} ${everyMs}`, everyMs, step);
  return { value: value?.answer, trouble };
}
