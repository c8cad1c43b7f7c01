//! Calls a tool for whom asks: `{"tool":"weather","arguments":{"city":"Oslo"}}`.
//!
//! The tool's answer comes with a later call and is passed on. The manifest names the tools.
#![no_std]

use caxton::{agent, object, storage, tool, Agent, Asker, Message, Outcome, Performative, Text};

struct ToolCaller;

impl Agent for ToolCaller {
    const NEW: Self = ToolCaller;

    fn handle(&mut self, message: &Message) -> Outcome {
        if let (true, Some(call)) = (message.sender.starts_with("tool:"), &message.in_reply_to) {
            return match storage::take::<Asker>(call) {
                Some(asker) => asker.answer(message.performative).content(&message.content).send(),
                None => Ok(()),
            };
        }
        let name: Text = message.content.field("tool").unwrap_or_default();
        match tool::call(&name, &message.content.get("arguments")) {
            Ok(call) => storage::set(&call, &message.asker()),
            Err(error) => {
                let problem = Text::from(format_args!("the tool `{}`: {}", name, error));
                message.reply(Performative::Refuse, &object! { problem })
            }
        }
    }
}

agent!(ToolCaller);
