// The address says all that a page shows: #/services/web?cluster=shop&at=1234

/** @type {{section: string, id: string, query: Record<string, string | undefined>}} */
export const here = { section: "", id: "", query: {} };

export function readAddress() {
  const [path, query] = location.hash.slice(1).split("?");
  const [, section, id] = path.split("/");
  here.section = section || "cluster";
  here.id = id ?? "";
  here.query = Object.fromEntries(new URLSearchParams(query));
}

/** Return a query in the one form that signatures cover, without what is empty. @param {Params} params */
export function queryOf(params) {
  /** @param {unknown} text */
  const encoded = (text) =>
    encodeURIComponent(String(text)).replace(
      /[!'()*]/g,
      (sign) => `%${sign.charCodeAt(0).toString(16).toUpperCase()}`,
    );
  const names = Object.keys(params).filter((name) => (params[name] ?? "") !== "");
  return names
    .sort()
    .map((name) => `${encoded(name)}=${encoded(params[name])}`)
    .join("&");
}

/** Return a page's address, in this cluster and at this revision. @param {string} section @param {Params} [params] */
export function href(section, id = "", params = {}) {
  const query = queryOf({ cluster: here.query.cluster, at: here.query.at, ...params });
  return `#/${section}${id && "/"}${id}${query && "?"}${query}`;
}

/** Return this page's address with other parameters. @param {Params} params */
export const hrefWith = (params) => href(here.section, here.id, { ...here.query, ...params });

/** Change parameters without an entry in the browser's history. @param {Params} params */
export function amend(params) {
  history.replaceState(null, "", hrefWith(params));
  readAddress();
}
