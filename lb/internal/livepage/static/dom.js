// Helpers for building the page. Text always goes into text nodes, never into markup.

export const byId = id => document.getElementById(id);

export function element(tag, className = "", ...children) {
  const el = document.createElement(tag);
  if (className) el.className = className;
  el.append(...children);
  return el;
}

export function svgElement(tag, attributes, text = "") {
  const el = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) el.setAttribute(name, value);
  el.textContent = text;
  return el;
}

// setText updates el only if the text has changed, because screen readers announce every update.
export function setText(el, text) {
  if (el.textContent !== text) el.textContent = text;
}

// setContent is like setText, but takes strings and elements. Leaving unchanged content alone also
// lets the user select and copy it.
export function setContent(el, ...children) {
  const text = children.map(child => child.textContent ?? child).join("");
  if (el.textContent !== text) el.replaceChildren(...children);
}
