// The console's page. It polls its member, and shows what it gets as text: nothing here parses HTML.

/**
 * @typedef {{state: string, code: string, cause: string, effect: string, remedy: string, root: string, isSymptom: boolean}} Problem
 * @typedef {Record<string, number>} Figures
 * @typedef {{state: string, problems: Problem[], figures: Figures | null, incident: string}} Health
 * @typedef {{title: string, table: {columns: string[], rows: string[][], note: string, bar: [string, number, string][]}}} Table
 * @typedef {{at: number, figures: Figures | null}} Sample
 * @typedef {{name: string, colour: string, button: HTMLElement, health?: Health, samples: Sample[]}} Zone
 */

const KEPT_MILLIS = 6 * 3_600_000;
// A plot has at most this many points, each the highest of its time.
const POINTS = 300;
const PAGES = ["host", "node", "disk", "volume", "operation", "incident"];
// Title, figure, and for a counter its unit, and the counter to divide it by instead of the time.
/** @type {[string, string, number, string?][]} */
const PLOTS = [
  ["Requests a second", "requests", 1],
  ["MiB a second", "bytes", 2 ** 20],
  ["Mean read, ms", "readMicros", 1000, "reads"],
  ["Mean write, ms", "writeMicros", 1000, "writes"],
  ["Stuck volumes", "stuck", 0],
  ["Chunks to rebuild", "rebuilds", 0],
  ["Shed a second", "shed", 1],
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
let ownZone = "";

// An address is #/ZONE or #/ZONE/PAGE/ID.
function address() {
  const [, zone, page, id] = location.hash.split("/").map((part) => part.replace(/[^\w.:-]/g, ""));
  return { zone: zone || ownZone, page: id && PAGES.includes(page) ? page : "", id };
}

/** @param {string} text @param {string[]} parts */
const link = (text, ...parts) => Object.assign(element("a", "", text), { href: `#/${parts.join("/")}` });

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
  const rank = (/** @type {Problem} */ problem) => ["failure", "warning", "muted", "risk"].indexOf(problem.state);
  const groups = zones.flatMap(({ name, health }) => {
    const problems = (health?.problems ?? []).slice().sort((one, other) => +one.isSymptom - +other.isSymptom || rank(one) - rank(other));
    const alone = problems.filter(({ root }) => !root).map((problem) => [problem]);
    const all = [problems.filter(({ root }) => root), ...alone].filter((group) => group.length);
    return all.map((group) => ({ name, incident: health?.incident, group, worst: Math.min(...group.map(rank)) }));
  });
  const rows = groups.sort((one, other) => one.worst - other.worst).flatMap(({ name, incident, group }) => {
    const cause = element("h2", "", `Zone ${name}: ${group[0].root} `, incident ? link("(who is affected)", name, "incident", incident) : "");
    const checks = group.map(({ state, code, cause, effect, remedy, root, isSymptom }) =>
      element("div", root ? "follows" : "", element("span", toneOf(state), state), element("p", "", element("b", "", `zone ${name} · ${code} `), cause),
        root && isSymptom && state !== "failure" && !group[0].isSymptom ? "" : element("p", "note", `Effect: ${effect}. Remedy: ${remedy}.`)));
    return group[0].root ? [cause, ...checks] : checks;
  });
  const isKnown = zones.every((zone) => zone.health);
  replace(byId("problems"), rows.length ? rows : [element("p", isKnown ? "good" : "note", isKnown ? "No problems." : "Asking.")]);
  document.title = `Ashlar: ${["failure", "warning"].find((state) => zones.some((zone) => zone.health?.state === state)) ?? "ok"}`;
}

// The value at each sample; NaN where the zone did not answer.
/** @param {Sample[]} samples @param {string} key @param {number} unit @param {string} [per] */
function valuesOf(samples, key, unit, per) {
  // Nodes report three times a second and clients every five, so a rate over a shorter time would jump.
  const millis = per ? 6000 : 2000;
  let from = 0;
  return samples.map(({ at, figures }) => {
    if (!figures || !unit) return figures?.[key] ?? NaN;
    while (at - samples[from + 1]?.at >= millis) from += 1;
    const before = samples[from];
    if (before.figures?.term !== figures.term) return NaN;
    return Math.max(0, figures[key] - before.figures[key]) / unit / (per ? figures[per] - before.figures[per] : (at - before.at) / 1000);
  });
}

function showPlots() {
  const [now, svg] = [performance.now(), "http://www.w3.org/2000/svg"];
  const shown = (/** @type {number} */ value) => (Number.isFinite(value) ? value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 }) : "-");
  const known = Math.max(30_000, ...zones.map((zone) => now - (zone.samples[0]?.at ?? now)));
  const span = Math.min(known, Number(/** @type {HTMLSelectElement} */ (byId("span")).value) * 60_000);
  const spanText = span < 120_000 ? `${Math.round(span / 1000)} s` : span < 7_200_000 ? `${Math.round(span / 60_000)} min` : `${shown(span / 3_600_000)} h`;
  byId("plots").replaceChildren(...PLOTS.map(([title, key, unit, per]) => {
    const lines = zones.map((zone) => {
      const all = valuesOf(zone.samples, key, unit, per);
      /** @type {Map<number, number>} */
      const points = new Map();
      all.forEach((value, index) => {
        const x = Math.round((1 - (now - zone.samples[index].at) / span) * POINTS);
        const highest = points.get(x) ?? NaN;
        if (x >= 0 && (Number.isNaN(highest) || value > highest)) points.set(x, value);
      });
      return { zone, xs: [...points.keys()], values: [...points.values()], present: all.at(-1) ?? NaN };
    });
    const top = Math.max(1, ...lines.flatMap(({ values }) => values.filter(Number.isFinite)));
    const plot = document.createElementNS(svg, "svg");
    plot.setAttribute("viewBox", "0 0 100 100");
    plot.setAttribute("preserveAspectRatio", "none");
    for (const { zone, xs, values } of lines) {
      const steps = values.map((value, index) => Number.isFinite(value)
        ? `${Number.isFinite(values[index - 1]) ? "L" : "M"}${(xs[index] / POINTS) * 100} ${100 - (value / top) * 100}`
        : "");
      const path = plot.appendChild(document.createElementNS(svg, "path"));
      path.setAttribute("class", zone.colour);
      path.setAttribute("d", steps.join(""));
    }
    const scale = element("p", "note", element("span", "", `0 to ${shown(top)}`), element("span", "", `last ${spanText}`));
    const last = lines.map(({ zone, present }) => element("span", zone.colour, `${zone.name}: ${shown(present)}`));
    return element("figure", "", element("figcaption", "", title), scale, plot, element("p", "", ...last));
  }));
}

/** @param {[string, number, string][]} parts */
function barOf(parts) {
  const pieces = parts.map(([part, bytes]) => {
    const piece = element("span", part);
    piece.style.flexGrow = String(Math.ceil(bytes / 2 ** 20));
    return piece;
  });
  const legend = parts.map(([part, , size]) => element("span", "", element("span", part, "■ "), `${part} ${size}`));
  return parts.length ? [element("div", "bar", ...pieces), element("p", "legend", ...legend)] : [];
}

/** @param {string} id @param {Table[]} tables */
function showTables(id, tables) {
  replace(byId(id), tables.map(({ title, table: { columns, rows, note, bar } }) => {
    const head = columns[0] ? element("tr", "", ...columns.map((column) => element("th", "", column))) : "";
    const body = rows.map((row) => element("tr", "", ...row.map((cell, index) => {
      // A table of facts has the names in its first column.
      const name = columns[index] || (index ? row[0] : "");
      return element("td", !name ? "note" : STATE_COLUMNS.includes(name) ? toneOf(cell) : "", PAGES.includes(name) ? link(cell, address().zone, name, cell) : cell);
    })));
    return element("section", "table", element("h3", "", title), element("p", "note", note), ...barOf(bar), rows.length ? element("table", "", head, ...body) : "");
  }));
}

/** @param {string} id @param {() => string} path */
async function update(id, path) {
  const asked = path();
  const tables = await get(asked);
  if (asked === path()) showTables(id, tables);
}

const updateIncidents = () => update("incidents", () => `incidents/${address().zone}`);
const updateTables = () => update("tables", () => {
  const { zone, page, id } = address();
  return page ? `page/${zone}/${page}/${id}` : `tables/${zone}/${encodeURIComponent(/** @type {HTMLInputElement} */ (byId("prefix")).value.trim())}`;
});

function openPage() {
  const { zone: name, page, id } = address();
  document.body.classList.toggle("detail", Boolean(page));
  byId("zone").replaceChildren(...(page ? [link(`Zone ${name}`, name), ` / ${page === "node" ? "" : page} ${id}`] : [`Zone ${name}`]));
  for (const part of ["tables", "incidents"]) byId(part).replaceChildren();
  for (const zone of zones) zone.button.setAttribute("aria-pressed", String(zone.name === name));
  Promise.allSettled([updateTables(), updateIncidents()]);
}

/**
 * @param {string} name
 * @param {string} title
 */
function addZone(name, title) {
  const colour = `zone-${zones.length % 4}`;
  const state = element("span", "");
  const button = byId("zones").appendChild(element("button", "", element("span", colour, "● "), `${title} `, state));
  button.addEventListener("click", () => {
    location.hash = `/${name}`;
  });
  /** @type {Zone} */
  const zone = { name, colour, button, samples: [] };
  zones.push(zone);
  let hasHistory = false;
  repeat(5000, async () => {
    /** @type {{ago: number, figures: Figures | null}[] | null} */
    const history = hasHistory ? null : await get(`history/${name}`);
    if (!history) return;
    const now = performance.now();
    [zone.samples, hasHistory] = [history.map(({ ago, figures }) => ({ at: now - ago, figures })), true];
    showPlots();
  });
  repeat(1000, async () => {
    /** @type {Health | undefined} */
    const health = await get(`health/${name}`).catch(() => undefined);
    const at = performance.now();
    zone.samples = [...zone.samples.filter((sample) => at - sample.at < KEPT_MILLIS), { at, figures: health?.figures ?? null }];
    zone.health = health;
    Object.assign(state, { className: toneOf(health?.state ?? ""), textContent: health?.state ?? "?" });
    showProblems();
    showPlots();
  });
}

repeat(1000, async () => {
  /** @type {{server: string, zone: string, zones: string[], titles: string[]} | undefined} */
  const region = await get("region").catch(() => undefined);
  document.body.classList.toggle("lost", !region);
  byId("server").textContent = region?.server ?? "This member does not answer: what you see is old. Any other member serves this page too.";
  if (!region || zones.length) return;
  for (const [at, name] of region.zones.entries()) addZone(name, region.titles[at]);
  ownZone = region.zone;
  addEventListener("hashchange", openPage);
  byId("span").addEventListener("change", showPlots);
  openPage();
  repeat(2000, updateTables);
  repeat(5000, updateIncidents);
  repeat(10_000, async () => showTables("snapshots", await get("snapshots")));
});
