// Keeps the page up to date without reloading it. The page also works without JavaScript.
"use strict";

const PAUSE_MS = 1000;
const PATIENCE_MS = 5000;

// The key is now stored in a cookie. Remove it from the URL, where others could see it.
const address = new URL(location.href);
if (address.searchParams.has("key")) {
  address.searchParams.delete("key");
  history.replaceState(null, "", address);
}

// Patches only the nodes that differ, which preserves selections, typed text and click targets.
function follow(shown, fresh) {
  if (shown.nodeName !== fresh.nodeName) return shown.replaceWith(fresh);
  if (shown.nodeName === "FORM" || shown.isEqualNode(fresh)) return;
  if (shown.nodeType !== Node.ELEMENT_NODE) return void (shown.nodeValue = fresh.nodeValue);
  for (const name of shown.getAttributeNames()) if (!fresh.hasAttribute(name)) shown.removeAttribute(name);
  for (const { name, value } of fresh.attributes) shown.setAttribute(name, value);
  const [old, young] = [[...shown.childNodes], [...fresh.childNodes]];
  old.forEach((node, at) => (at < young.length ? follow(node, young[at]) : node.remove()));
  shown.append(...young.slice(old.length));
}

async function renew(main) {
  const stale = document.getElementById("stale");
  try {
    const answer = await fetch(main.dataset.live, { headers: { Accept: "text/html" }, signal: AbortSignal.timeout(PATIENCE_MS) });
    if (!answer.ok) throw answer;
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
    follow(main, fresh.querySelector("main[data-live]"));
    document.title = fresh.title;
    stale.hidden = true;
  } catch (failure) {
    // Stale data must not be mistaken for a healthy cluster.
    const why = failure.status === 403 ? "has a new key: open its URL again" : "does not answer";
    stale.textContent = `Last updated at ${main.querySelector("time").textContent}. The dashboard server ${why}.`;
    stale.hidden = false;
    document.title = "Out of date \u00b7 Pontoon";
  }
}

async function live(main) {
  for (;;) {
    await new Promise((wake) => setTimeout(wake, PAUSE_MS));
    // Poll the cluster only while the tab is visible.
    while (document.hidden) await new Promise((wake) => document.addEventListener("visibilitychange", wake, { once: true }));
    await renew(main);
  }
}

document.querySelectorAll("main[data-live]").forEach(live);
