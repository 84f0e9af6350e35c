// Seeded property tests of the console's modules. `console_page.rs` runs this as a function in the page.

const names = ["bytes", "notations", "json", "status", "dom"];
const modules = Promise.all(names.map((name) => import(`${location.origin}/js/${name}.js`)));
return modules.then(([bytes, { NOTATIONS, notationFor }, json, status, { h, morph }]) => {
  let seed = 1;
  const below = (bound) => (seed = (seed * 48271) % 0x7fffffff) % bound;
  const pick = (items) => items[below(items.length)];
  const several = (make) => Array.from({ length: below(9) }, make);
  function same(actual, expected, what) {
    const [a, b] = [actual, expected].map((it) => JSON.stringify(it));
    if (a !== b) throw new Error(`${what}: ${a} is not ${b}`);
  }

  // Every notation that accepts a value returns it from a real textarea.
  const area = document.createElement("textarea");
  const pieces = ["a", "n", "x41", "\\", "%", "\r", "\n", "\r\n", "\t", "\0", "\xff", "\xc3\xa9", "\xc2\xa0", "\xef\xbb\xbf", "\xe2\x80\xa8"];
  for (let round = 0; round < 1000; round++) {
    const content = several(() => pick(pieces)).join("");
    const value = pick([content, content, `["${content}"]`, `[ "${content}"]`]);
    for (const [name, { write, read }] of Object.entries(NOTATIONS)) {
      if (write(value) === null && name !== notationFor(value)) continue;
      area.value = write(value);
      same(read(area.value), value, name);
    }
    same(bytes.percentDecode(bytes.percentEncode(value)), value, "a link");
    same(bytes.splitPadding(value).join(""), value, "padding");
  }

  // Formatting moves only whitespace.
  const scalar = () => pick([1, -2.5, null, true, "", ' {"a": [\\,', "\\"]);
  const object = (depth) => Object.fromEntries(several(() => [scalar(), any(depth - 1)]));
  const any = (depth) => (depth === 0 ? scalar() : pick([scalar, object, () => several(() => any(depth - 1))])(depth));
  for (let round = 0; round < 200; round++) {
    const value = object(3);
    same(json.format(JSON.stringify(value)), JSON.stringify(value, null, 2), "formatted");
    same(json.minify(JSON.stringify(value, null, 2)), JSON.stringify(value), "minified");
  }

  // Each survivor raises an alarm for a dead node, but the page reports it once. A broken link is reported too.
  const member = (id, lost) => ({ id, is_up: true, view: { figures: {}, alarms: [{ name: "peer_down", text: `no connection to node ${lost}` }] } });
  const titles = (...nodes) => status.problems({ nodes, problem: null, to_spare: 0 }).map(({ title }) => title);
  same(titles(member(1, 4), member(2, 4), member(3, 4), { id: 4, is_up: false }), ["Node 4 is down."], "a dead node");
  same(titles(member(1, 3), member(2, 3), member(3, "1, 2")), ["Nodes 1 and 2:", "Node 3:"], "a broken link");
  same(titles({ id: 4, is_up: true, problem: "it is stuck" }), ["Node 4:"], "a stuck node");
  const alarmed = { id: 1, is_up: true, view: { figures: {}, alarms: [{ name: "of_a_later_release", text: "it is odd" }] } };
  same(status.problems({ nodes: [alarmed] })[0].text, "it is odd", "an unknown alarm");

  // However a list changes, the focus stays with its row for as long as that exists.
  const list = document.body.appendChild(h("div"));
  for (let round = 0; round < 500; round++) {
    const focused = pick([...list.children, null]);
    focused?.focus();
    const [ids, id] = [[...new Set(several(() => String(below(9))))], focused?.textContent];
    morph(list, ids.map((id) => h("button", { "data-identity": id }, id)));
    same(list.textContent, ids.join(""), "the order");
    if (focused) same(list.querySelector(":focus")?.textContent, ids.includes(id) ? id : undefined, "the focus");
  }
  list.remove();
  return null;
});
