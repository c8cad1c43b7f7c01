//! The purposes of messages, after FIPA-ACL. The set is closed, and every agent of a node knows it.

macro_rules! performatives {
    ($($(#[$attribute:meta])* $name:ident = $word:literal,)+) => {
        /// The purpose of a message.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Performative {
            $($(#[$attribute])* $name,)+
        }

        impl Performative {
            /// The word in a message.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $word,)+
                }
            }

            pub(crate) fn read(word: &str) -> Option<Self> {
                match word {
                    $($word => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

performatives! {
    /// Asks the receiver to do something.
    Request = "request",
    /// Tells something.
    Inform = "inform",
    /// Asks whether something is true.
    QueryIf = "query-if",
    /// Asks for a value.
    QueryRef = "query-ref",
    /// Offers to do something under conditions.
    Propose = "propose",
    /// Takes an offer.
    AcceptProposal = "accept-proposal",
    /// Refuses an offer.
    RejectProposal = "reject-proposal",
    /// The receiver will do what was asked. A further answer follows.
    Agree = "agree",
    /// The receiver will not do what was asked.
    Refuse = "refuse",
    /// It was tried and did not succeed.
    Failure = "failure",
    /// The receiver can't make anything of the message.
    NotUnderstood = "not-understood",
    /// Calls for proposals.
    Cfp = "cfp",
    /// Takes a request back.
    Cancel = "cancel",
    /// Asks to be told of each change.
    Subscribe = "subscribe",
}

impl Performative {
    /// Whether its sender waits for an answer.
    pub const fn wants_reply(self) -> bool {
        matches!(
            self,
            Self::Request
                | Self::QueryIf
                | Self::QueryRef
                | Self::Propose
                | Self::AcceptProposal
                | Self::Cfp
                | Self::Subscribe
        )
    }
}
