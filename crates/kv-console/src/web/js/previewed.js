// A dialog that shows what an action will do, and then does exactly that.

import { openDialog, Question } from "./dialog.js";
import { fill, h } from "./dom.js";
import { notice } from "./widgets.js";

/**
 * `run` is null if there is nothing to do. It resolves to false, without effect, if the keys have changed since the preview.
 * @typedef {{ content: Child, run?: ((signal: AbortSignal) => Promise<boolean>) | null }} Preview
 */

/**
 * Shows the preview that `load` returns, and runs it on confirmation. A change of an input in `above` or `below` reloads it.
 * @param {{ title: string, subject: Child, action: HTMLButtonElement, effect?: string, above?: Child, below?: Child }} options
 * @param {(signal: AbortSignal) => Promise<Preview>} load
 * @returns {Promise<boolean>}
 */
export async function previewed({ title, subject, action, effect, above, below }, load) {
  const preview = h("div", h("p.loading", "Loading…"));
  let [run, question, loading] = [null, null, new AbortController()];

  /** Replaces the preview, and resolves to whether no other one has superseded it. */
  async function reload(canceled) {
    loading.abort();
    const own = (loading = new AbortController());
    canceled?.addEventListener("abort", () => own.abort());
    action.disabled = true;
    question?.element.remove();
    preview.classList.add("outdated");
    /** @type {Preview} */
    const loaded = await load(own.signal).catch((error) => ({ content: notice("bad", error.message) }));
    if (own !== loading) return false;
    run = loaded.run;
    fill(preview, loaded.content).classList.remove("outdated");
    preview.dispatchEvent(new Event("preview", { bubbles: true }));
    return true;
  }

  async function refresh() {
    if (await reload()) action.disabled = !run;
  }

  async function submit(signal) {
    if (await run(signal)) return;
    // The action stays disabled, since it was meant for the previous preview.
    const label = (await reload(signal)) && run && `${action.textContent} anyway`;
    question = new Question(notice("warn", "The data has changed in the meantime. Check the new preview."), label, submit);
    return question;
  }

  refresh();
  const inputs = (content) => h("div.inputs", { onchange: refresh }, content);
  const body = [h("p.mono.subject", subject), inputs(above), preview, inputs(below)];
  const isDone = await openDialog({ title, body, action, effect, style: "medium", submit });
  loading.abort();
  return isDone;
}
