// Chromium drops its pending requests whenever the machine's network changes, as when a container starts.
// A page that lost one of its files that way would stay empty, so it is loaded again, a few times.
// This is no module: it must listen before the other files are requested.

{
  const [KEY, RELOADS_MAX, PAUSE_MS] = ["reloads", 5, 500];
  let lacksFile = false;
  addEventListener(
    "error",
    ({ target }) => (lacksFile ||= target instanceof Element && target.matches("script, [rel=stylesheet]")),
    { capture: true },
  );
  addEventListener("load", () => {
    const reloads = Number(sessionStorage.getItem(KEY));
    if (!lacksFile || reloads >= RELOADS_MAX) return sessionStorage.removeItem(KEY);
    sessionStorage.setItem(KEY, String(reloads + 1));
    setTimeout(() => location.reload(), PAUSE_MS);
  });
}
