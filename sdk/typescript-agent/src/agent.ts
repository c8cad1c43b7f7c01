// The agent `{{name}}`: greets a name and counts its greetings.

import { type Agent, answer, load, store } from "../caxton-agent";

export default {
  handle(message) {
    const { name = "world" } = (message.content ?? {}) as { name?: string };
    const greetings = (load<number>("greetings") ?? 0) + 1;
    store("greetings", greetings);
    console.log(`greeting ${greetings} is for ${message.sender}`);
    answer(message, { hello: name, greetings });
  },
} satisfies Agent;
