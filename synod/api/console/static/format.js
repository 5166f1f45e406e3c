// Numbers, times and names as people read them.

const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const CORES = new Intl.NumberFormat("en", { maximumFractionDigits: 3 });

/** @param {number} value */
export const number = (value) => NUMBER.format(value < 100 ? value : Math.round(value));
/** @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
/** @param {number} share */
export const percent = (share) => `${Math.round((share || 0) * 100)}%`;
/** @param {number} units */
export const cpu = (units) => `${CORES.format(units / 1024)} vCPU`;
/** @param {number} mib */
export const memory = (mib) => (mib < 1024 ? `${number(mib)} MiB` : `${number(mib / 1024)} GiB`);
/** @param {number | undefined} seconds */
export const latency = (seconds) => (seconds === undefined ? "–" : `${number(seconds * 1000)} ms`);
/** Shorten the ids in a text to what the command line accepts. @param {string} text */
export const short = (text) => text.replace(/\b([0-9a-f]{8})[0-9a-f]{24}\b/g, "$1");
/** @param {string} word */
export const quoted = (word) => (/^[\w./:=@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 90) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  return seconds < 48 * 3600 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

/** Return `2030-01-31T03:12:00` in the browser's time zone. @param {number} time */
export function local(time) {
  const shifted = new Date((time - new Date(time * 1000).getTimezoneOffset() * 60) * 1000);
  return shifted.toJSON()?.slice(0, 19) ?? "";
}

/** Return the time of day, with the date unless that is today. @param {number} time */
export function clock(time) {
  const [day, hour = ""] = local(time).split("T");
  return local(Date.now() / 1000).startsWith(day) ? hour : `${day} ${hour}`;
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));
