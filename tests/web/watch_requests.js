// Runs in each test page before the UI. It tracks whether the inventory is current and requests are pending, and can
// delay responses.
function watchRequests(maxDelayMs) {
  let [changes, loaded] = [0, 0];
  window.latestChange = () => changes;
  window.inventoryIncludes = (change) => loaded >= change;

  let pending = 0;
  // Vite adds a link for each file of a module that is imported on demand.
  new MutationObserver((records) => {
    for (const link of records.flatMap(({ addedNodes }) => [...addedNodes])) {
      if (link.rel !== "modulepreload") continue;
      pending++;
      link.onload = link.onerror = () => pending--;
    }
  }).observe(document, { childList: true, subtree: true });
  window.untilIdle = async () => {
    for (let quiet = 0, tries = 0; quiet < 4 && tries < 600; tries++) {
      await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve, 30)));
      quiet = pending ? 0 : quiet + 1;
    }
  };

  const { fetch, EventSource } = window;
  window.fetch = async (address, options) => {
    const before = changes;
    pending++;
    try {
      return await fetch(address, options);
    } finally {
      if (maxDelayMs) await new Promise((resolve) => setTimeout(resolve, Math.random() * maxDelayMs));
      if (String(address).endsWith("/cluster/resources")) loaded = before;
      pending--;
    }
  };
  window.EventSource = class extends EventSource {
    constructor(address) {
      super(address);
      for (const name of ["guest", "node", "storage", "config"]) this.addEventListener(name, () => changes++);
    }
  };
}
