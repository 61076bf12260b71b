// The console's page. It polls its member, and shows what it gets as text: nothing here parses HTML.

/**
 * @typedef {{state: string, code: string, cause: string, effect: string, remedy: string}} Problem
 * @typedef {Record<string, number>} Figures
 * @typedef {{state: string, problems: Problem[], figures: Figures | null}} Health
 * @typedef {{title: string, table: {columns: string[], rows: string[][], note: string}}} Table
 * @typedef {{at: number, figures: Figures | null}} Sample
 * @typedef {{name: string, colour: string, button: HTMLElement, health?: Health, samples: Sample[]}} Zone
 */

const PLOTTED_MILLIS = 180_000;
// Title, figure, and for a counter the unit of its rate.
/** @type {[string, string, number][]} */
const PLOTS = [
  ["Reads and writes a second", "requests", 1],
  ["MiB a second", "bytes", 2 ** 20],
  ["Stuck volumes", "stuck", 0],
  ["Chunks to rebuild", "rebuilds", 0],
  ["Shed calls a second", "shed", 1],
];
/** The worst first. */
const TONES = Object.entries({
  bad: "failure dead down impaired damaged failed dead-letter node-dead writes-wait store-failed member-down",
  fair: "warning pending unknown slow lossy degraded unproven partial node-cut-off network-impaired replicas-missing",
  good: "ok provisioned up leader consistent succeeded node-up member-up writes-go-on replicas-whole network-restored",
});
const STATE_COLUMNS = ["state", "health", "primary", "replication", "event", "grade"];

/** @type {Zone[]} */
const zones = [];
let selected = "";

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} state */
const toneOf = (state) => TONES.find(([, states]) => states.split(" ").includes(state))?.[0] ?? "note";

/** @param {string} tag @param {string} className @param {(string | Node)[]} children */
function element(tag, className, ...children) {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...children);
  return made;
}

// Keeps what has not changed, and with it the reader's selection.
/** @param {Element} parent @param {Element[]} children */
function replace(parent, children) {
  children.forEach((child, index) => {
    const old = parent.children[index];
    if (!old) parent.append(child);
    else if (!old.isEqualNode(child)) {
      const { scrollTop, scrollLeft } = old;
      old.replaceWith(child);
      child.scrollTo(scrollLeft, scrollTop);
    }
  });
  while (parent.children.length > children.length) parent.lastElementChild?.remove();
}

/** @param {string} path */
async function get(path) {
  const response = await fetch(`data/${path}`, { signal: AbortSignal.timeout(8000) });
  return response.json();
}

// Never has two questions open, so a slow member gets fewer.
/** @param {number} millis @param {() => Promise<void>} work */
async function repeat(millis, work) {
  for (;;) {
    // The header says when the member does not answer.
    await work().catch(() => {});
    await new Promise((resolve) => setTimeout(resolve, millis));
  }
}

function showProblems() {
  const all = zones.flatMap((zone) => (zone.health?.problems ?? []).map((problem) => ({ zone: zone.name, ...problem })));
  const rank = (/** @type {Problem} */ problem) => ["failure", "warning", "muted", "risk"].indexOf(problem.state);
  const rows = all.sort((one, other) => rank(one) - rank(other)).map(({ zone, state, code, cause, effect, remedy }) =>
    element("div", "",
      element("span", toneOf(state), state),
      element("p", "", element("b", "", `zone ${zone} · ${code} `), cause),
      element("p", "note", `Effect: ${effect}. Remedy: ${remedy}.`)));
  const isKnown = zones.every((zone) => zone.health);
  replace(byId("problems"), rows.length ? rows : [element("p", isKnown ? "good" : "note", isKnown ? "No problems." : "Asking.")]);
  document.title = `Ashlar: ${["failure", "warning"].find((state) => zones.some((zone) => zone.health?.state === state)) ?? "ok"}`;
}

// The value at each sample; NaN where the zone did not answer.
/** @param {Sample[]} samples @param {string} key @param {number} unit */
function valuesOf(samples, key, unit) {
  return samples.map(({ at, figures }, index) => {
    if (!figures || !unit) return figures?.[key] ?? NaN;
    // Nodes report three times a second, so a rate over one sample would jump.
    const before = samples[Math.max(0, index - 2)];
    if (before.figures?.term !== figures.term) return NaN;
    return (Math.max(0, figures[key] - before.figures[key]) / unit / (at - before.at)) * 1000;
  });
}

function showPlots() {
  const [now, svg] = [performance.now(), "http://www.w3.org/2000/svg"];
  const shown = (/** @type {number} */ value) => (Number.isFinite(value) ? value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 }) : "-");
  const span = Math.max(30_000, ...zones.map((zone) => now - (zone.samples[0]?.at ?? now)));
  byId("plots").replaceChildren(...PLOTS.map(([title, key, unit]) => {
    const lines = zones.map((zone) => ({ zone, values: valuesOf(zone.samples, key, unit) }));
    const top = Math.max(1, ...lines.flatMap(({ values }) => values.filter(Number.isFinite)));
    const plot = document.createElementNS(svg, "svg");
    plot.setAttribute("viewBox", "0 0 100 100");
    plot.setAttribute("preserveAspectRatio", "none");
    for (const { zone, values } of lines) {
      const steps = values.map((value, index) => Number.isFinite(value)
        ? `${Number.isFinite(values[index - 1]) ? "L" : "M"}${100 - ((now - zone.samples[index].at) / span) * 100} ${100 - (value / top) * 100}`
        : "");
      const path = plot.appendChild(document.createElementNS(svg, "path"));
      path.setAttribute("class", zone.colour);
      path.setAttribute("d", steps.join(""));
    }
    const scale = element("p", "note", element("span", "", `0 to ${shown(top)}`), element("span", "", `last ${Math.round(span / 1000)} s`));
    const last = lines.map(({ zone, values }) => element("span", zone.colour, `${zone.name}: ${shown(values.at(-1) ?? NaN)}`));
    return element("figure", "", element("figcaption", "", title), scale, plot, element("p", "", ...last));
  }));
}

/** @param {string} id @param {Table[]} tables */
function showTables(id, tables) {
  replace(byId(id), tables.map(({ title, table: { columns, rows, note } }) => {
    const head = element("tr", "", ...columns.map((column) => element("th", "", column)));
    const body = rows.map((row) =>
      element("tr", "", ...row.map((cell, index) => element("td", STATE_COLUMNS.includes(columns[index]) ? toneOf(cell) : "", cell))));
    return element("section", "table", element("h3", "", title), element("p", "note", note), rows.length ? element("table", "", head, ...body) : "");
  }));
}

async function updateTables() {
  const path = () => `tables/${selected}/${encodeURIComponent(/** @type {HTMLInputElement} */ (byId("prefix")).value.trim())}`;
  const asked = path();
  const tables = await get(asked);
  if (asked === path()) showTables("tables", tables);
}

/** @param {string} name */
function select(name) {
  selected = name;
  byId("zone").textContent = `Zone ${name}`;
  byId("tables").replaceChildren();
  for (const zone of zones) zone.button.setAttribute("aria-pressed", String(zone.name === name));
}

/** @param {string} name */
function addZone(name) {
  const colour = `zone-${zones.length % 4}`;
  const state = element("span", "");
  const button = byId("zones").appendChild(element("button", "", element("span", colour, "● "), `zone ${name} `, state));
  button.addEventListener("click", () => {
    select(name);
    updateTables().catch(() => {});
  });
  /** @type {Zone} */
  const zone = { name, colour, button, samples: [] };
  zones.push(zone);
  repeat(1000, async () => {
    /** @type {Health | undefined} */
    const health = await get(`health/${name}`).catch(() => undefined);
    const at = performance.now();
    zone.samples = [...zone.samples.filter((sample) => at - sample.at < PLOTTED_MILLIS), { at, figures: health?.figures ?? null }];
    zone.health = health;
    Object.assign(state, { className: toneOf(health?.state ?? ""), textContent: health?.state ?? "?" });
    showProblems();
    showPlots();
  });
}

repeat(1000, async () => {
  /** @type {{server: string, zone: string, zones: string[]} | undefined} */
  const region = await get("region").catch(() => undefined);
  document.body.classList.toggle("lost", !region);
  byId("server").textContent = region?.server ?? "This member does not answer: what you see is old. Any other member serves this page too.";
  if (!region || zones.length) return;
  region.zones.forEach(addZone);
  select(region.zone);
  repeat(1000, updateTables);
  repeat(10_000, async () => showTables("snapshots", await get("snapshots")));
});
