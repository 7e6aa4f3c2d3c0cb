//! Tests the check of linearizability itself.

use rumormill::internals::proto::membership::registry::Status;

use crate::support::history::*;

#[test]
fn a_list_without_a_granted_registration_is_not_linearizable() {
    let mut history = History::new(None);
    history.ask(1, Op::Register(7));
    history.ask(2, Op::List);
    history.answer(2, Ret::Is(None));
    history.answer(1, Ret::Done);
    assert!(history.linearizable, "the list may have come first");
    history.ask(3, Op::List);
    history.answer(3, Ret::Is(None));
    assert!(!history.linearizable);
}

#[test]
fn a_dead_incarnation_listed_as_alive_again_is_not_linearizable() {
    let alive = Some((7, Status::Alive));
    let mut history = History::new(alive);
    history.ask(1, Op::Dead(7));
    history.ask(2, Op::List);
    history.answer(2, Ret::Is(Some((7, Status::Dead))));
    assert!(history.linearizable);
    history.ask(3, Op::List);
    history.answer(3, Ret::Is(alive));
    assert!(!history.linearizable);
}
