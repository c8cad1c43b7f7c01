// The steps of a check, as a person reads them.
//
// A step is `{ told, status, detail }`. The status is `done`, `wrong`, `open` for what the file can't prove, or `unable`
// for what this page can't check. A step that is wrong, or that can't be checked, ends the check.

import { Unable } from "./bytes.js";

/** The steps of a check, as far as it has come. */
export class Steps {
  list = [];
  #show;

  constructor(show) {
    this.#show = show;
  }

  /** Runs a check to its end or to its first wrong step. */
  async run(check) {
    try {
      await check();
    } catch (error) {
      if (error instanceof Unable) this.#add(error.message, "unable");
      else if (this.list.at(-1)?.status !== "wrong") this.#add("The file holds", "wrong", error.message);
    }
  }

  /** A step that holds if `check` returns; a text that it returns is shown beside it. */
  async take(told, check) {
    try {
      const result = await check();
      this.#add(told, "done", typeof result === "string" ? result : undefined);
      return result;
    } catch (error) {
      if (!(error instanceof Unable)) this.#add(told, "wrong", error.message);
      throw error;
    }
  }

  /** Something that is not proven. */
  open(told) {
    this.#add(told, "open");
  }

  /** Shows how far a long step has come. */
  progress(told) {
    this.#show([...this.list, { told, status: "running" }]);
  }

  #add(told, status, detail) {
    this.list.push({ told, status, detail });
    this.#show(this.list);
  }
}
