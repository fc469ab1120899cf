// Fetches the page again while its tab is visible, and warns when the displayed data is out of date.
"use strict";

const INTERVAL = document.body.dataset.refreshInterval * 1000;
const MAX_AGE = 4 * INTERVAL;
const NO_RESPONSE = location.protocol === "https:"
  ? "The cluster does not respond."
  : "The server does not respond: run rpiomega dashboard again.";
const banner = document.getElementById("stale");
let updatedAt = Date.now();
let error = "";
let pending = false;

function showStaleness() {
  const stale = Boolean(error) || Date.now() - updatedAt > MAX_AGE;
  const since = new Date(updatedAt).toLocaleString();
  banner.textContent = stale ? `Not updated since ${since}. ${error || "Waiting for the nodes."}` : "";
  document.getElementById("age").textContent = `, ${Math.round((Date.now() - updatedAt) / 1000)} s ago`;
  document.body.classList.toggle("stale", stale);
  document.title = (stale ? "Out of date · " : `${document.querySelector("h1 strong").textContent} · `)
    + document.body.dataset.cluster;
}

// Replacing only the changed sections keeps the scroll position, and a selection or the focus in the others.
function update(html) {
  const page = new DOMParser().parseFromString(html, "text/html");
  for (const section of document.querySelectorAll("[data-refresh]")) {
    const current = page.getElementById(section.id);
    if (section.querySelector("details[open]")) current.querySelector("details")?.setAttribute("open", "");
    if (!section.isEqualNode(current)) section.replaceWith(current);
  }
}

async function refresh() {
  showStaleness();
  if (pending || document.hidden) return;
  pending = true;
  try {
    const response = await fetch("/");
    if (response.status === 401) location.reload();  // the password has changed
    const text = await response.text();
    if (response.ok) {
      update(text);
      updatedAt = Date.now();
    }
    const isMessage = response.headers.get("Content-Type")?.startsWith("text/plain");
    error = response.ok ? "" : isMessage ? text : NO_RESPONSE;
  } catch {
    error = NO_RESPONSE;
  }
  pending = false;
  showStaleness();
}

setInterval(refresh, INTERVAL);
setInterval(showStaleness, 1000);
document.addEventListener("visibilitychange", refresh);
