// Builds and updates elements. Strings always become text nodes, so no key or value is ever parsed as markup.

/** @type {(id: string) => HTMLElement} */
export const byId = (id) => document.getElementById(id);

/**
 * Creates an element from `tag.class.class`, optional attributes, and children. An attribute such as `onclick` adds a
 * listener. Children may be nested in arrays; `null`, `undefined` and `false` are skipped.
 * @type {<Name extends string>(name: Name, ...rest: [Attributes, ...Child[]] | Child[]) => ElementOf<Name>}
 */
export const h = (name, ...rest) => build(name, rest, (tag) => document.createElement(tag));

/**
 * Like `h`, for SVG.
 * @type {(name: string, ...rest: [Attributes, ...Child[]] | Child[]) => SVGElement}
 */
export const svg = (name, ...rest) =>
  build(name, rest, (tag) => document.createElementNS("http://www.w3.org/2000/svg", tag));

const isPresent = (value) => value !== null && value !== undefined && value !== false;

function build(name, children, create) {
  const [tag, ...classes] = name.split(".");
  const element = create(tag);
  element.classList.add(...classes.filter(Boolean));
  if (!element.classList.length) element.removeAttribute("class");
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (isPresent(value)) element.setAttribute(key, value === true ? "" : value);
  }
  return fill(element, children);
}

/**
 * Replaces the children of an element, and returns it.
 * @type {<Parent extends ParentNode>(element: Parent, ...children: Child[]) => Parent}
 */
export function fill(element, ...children) {
  element.replaceChildren();
  for (const child of /** @type {any[]} */ (children).flat(Infinity)) if (isPresent(child)) element.append(child);
  return element;
}

/**
 * Like `fill`, but changes the existing nodes in place, so that focus, selection and scroll positions survive a live
 * update. The children must have no listeners. An element with a `data-identity` or an `href` follows it to its new position, and
 * never turns into another one.
 * @type {(element: Element, ...children: Child[]) => void}
 */
export const morph = (element, ...children) => morphChildren(element, fill(new DocumentFragment(), children));

const identity = (node) =>
  node instanceof Element ? `${node.nodeName} ${node.getAttribute("data-identity") ?? node.getAttribute("href") ?? node.classList[0]}` : "";

function morphChildren(element, model) {
  const existing = Map.groupBy(element.childNodes, identity);
  const children = [...model.childNodes].map((node) => {
    const old = existing.get(identity(node))?.shift();
    if (old && !old.isEqualNode(node)) morphNode(old, node);
    return old ?? node;
  });
  for (const surplus of [...existing.values()].flat()) surplus.remove();
  let next = element.firstChild;
  for (const child of children) {
    // A node that is moved loses the focus, so the others move around it.
    if (child === next || child.contains(document.activeElement)) next = child.nextSibling;
    else element.insertBefore(child, next);
  }
}

function morphNode(old, node) {
  if (old instanceof Text) {
    old.data = node.data;
    return;
  }
  for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  morphChildren(old, node);
}

/**
 * Offers a file for download.
 * @type {(content: Blob, name: string) => void}
 */
export function saveFile(content, name) {
  const url = URL.createObjectURL(content);
  h("a", { href: url, download: name }).click();
  URL.revokeObjectURL(url);
}
