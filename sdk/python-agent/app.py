"""The agent `{{name}}`: greets a name and counts its greetings."""

import caxton


class Greeter(caxton.Agent):
    def handle(self, message: caxton.Message) -> None:
        name = (message.content or {}).get("name", "world")
        greetings = caxton.load("greetings", 0) + 1
        caxton.store("greetings", greetings)
        print(f"greeting {greetings} is for {message.sender}")
        message.answer({"hello": name, "greetings": greetings})


agent = Greeter()
