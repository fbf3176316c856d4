// Keeps the page up to date without loading it anew. It works without this, too.
"use strict";

const PAUSE_MS = 1000;
const PATIENCE_MS = 5000;

// The key is a cookie by now. It need not stay in the address, where others see it.
const address = new URL(location.href);
if (address.searchParams.has("key")) {
  address.searchParams.delete("key");
  history.replaceState(null, "", address);
}

// Changes only what differs, so that what is selected, typed or about to be clicked stays.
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
    // An old picture must not pass for a cluster that is well.
    const why = failure.status === 403 ? "has another key now: open its address again" : "does not answer";
    stale.textContent = `This is how it was at ${main.querySelector("time").textContent}. The server of this page ${why}.`;
    stale.hidden = false;
    document.title = "Out of date \u00b7 Pontoon";
  }
}

async function live(main) {
  for (;;) {
    await new Promise((wake) => setTimeout(wake, PAUSE_MS));
    // The cluster is asked only while somebody looks.
    while (document.hidden) await new Promise((wake) => document.addEventListener("visibilitychange", wake, { once: true }));
    await renew(main);
  }
}

document.querySelectorAll("main[data-live]").forEach(live);
