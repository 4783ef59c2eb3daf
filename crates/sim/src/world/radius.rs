//! A simulated RADIUS server that every member can reach. It accepts any user who has the shared
//! test password.

use super::setup::PASSWORD;
use holdfast_eap::radius::{Answer, Authorization, Conversation, Question};
use holdfast_eap::{Authenticator, Offer, PasswordHash, Reply, User};
use holdfast_ike::IkeSpi;
use std::collections::BTreeMap;

/// The interval of interim accounting updates that the server requests, in seconds.
pub const INTERIM_S: u32 = 20;

/// The simulated RADIUS server's EAP conversations with one member.
#[derive(Debug, Default)]
pub(crate) struct RadiusServer {
    conversations: BTreeMap<IkeSpi, Authenticator>,
}

impl RadiusServer {
    pub(crate) fn answer(&mut self, ike: IkeSpi, question: &Question) -> Answer {
        // The EAP identifier of the response that starts the conversation.
        let identifier = question.eap.get(1).copied().unwrap_or_default();
        let begin = || Authenticator::begin(Offer::Passwords, "", identifier).0;
        let talk = self.conversations.entry(ike).or_insert_with(begin);
        let known =
            |name: &str| Some(User { name: name.to_owned(), password: PasswordHash::of(PASSWORD) });
        match talk.handle(&question.eap, known, [9; 16]) {
            Reply::Request { packet, .. } => {
                Answer::Challenge { eap: packet, conversation: Conversation::default() }
            }
            Reply::Success(success) => Answer::Accept {
                msk: Some(success.msk),
                user_name: Some(success.identity),
                terms: Authorization {
                    class: vec![b"staff".to_vec()],
                    groups: vec!["staff".to_owned()],
                    interim_s: Some(INTERIM_S),
                    ..Authorization::default()
                },
            },
            _ => Answer::Reject,
        }
    }
}
