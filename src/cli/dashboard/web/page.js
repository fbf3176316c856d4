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

// Stale data must not be mistaken for a healthy cluster. The next update undoes all of this.
function markStale(main, title, why) {
  const stale = document.getElementById("stale");
  stale.textContent = `Last updated at ${main.querySelector("time").textContent}. ${why}`;
  stale.hidden = false;
  stale.classList.toggle("paused", title === "Paused");
  document.title = `${title} \u00b7 Pontoon`;
  for (const word of main.querySelectorAll(".word.fine")) word.textContent = "UNKNOWN";
  for (const part of main.querySelectorAll(".word.fine, .answers.fine")) part.classList.replace("fine", "unknown");
}

async function renew(main) {
  try {
    const answer = await fetch(main.dataset.live, { headers: { Accept: "text/html" }, signal: AbortSignal.timeout(PATIENCE_MS) });
    if (!answer.ok) throw answer;
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
    follow(main, fresh.querySelector("main[data-live]"));
    document.title = fresh.title;
        document.getElementById("stale").hidden = true;
  } catch (failure) {
    const why = failure.status === 403 ? "has a new key: open its URL again" : "does not answer";
    markStale(main, "Out of date", `The dashboard server ${why}.`);
  }
}

async function live(main) {
    // Poll the cluster only while the tab is visible.
  const pauseIfHidden = () => document.hidden && markStale(main, "Paused", "Updates pause while the tab is hidden.");
  document.addEventListener("visibilitychange", pauseIfHidden);
  for (;;) {
    pauseIfHidden();
    await new Promise((wake) => setTimeout(wake, PAUSE_MS));
    while (document.hidden) await new Promise((wake) => document.addEventListener("visibilitychange", wake, { once: true }));
    await renew(main);
  }
}

document.querySelectorAll("main[data-live]").forEach(live);
