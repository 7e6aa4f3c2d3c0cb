//! The index of the message list finds what a walk of the list finds.

use proptest::prelude::*;

use super::*;

/// A change of the message list, or a search in it. Each number is taken modulo the deliveries.
#[derive(Clone, Debug)]
enum ListStep {
    Add(Option<&'static str>),
    Drop(u64),
    Search { selector: Selector, from: u64, count: u64, began: u64 },
}

fn any_list_step() -> impl Strategy<Value = ListStep> {
    let topic = || proptest::sample::select(&TOPICS[..]);
    let selector = prop_oneof![
        Just(Selector::All),
        Just(Selector::WithoutTopic),
        Just(Selector::Prefix("".into())),
        topic().prop_map(|topic| Selector::Topic(topic.into())),
        topic().prop_map(|prefix| Selector::Prefix(prefix.into())),
    ];
    let search = (selector, 0..99_u64, 0..99_u64, prop_oneof![Just(0), 80..150_u64]);
    prop_oneof![
        4 => proptest::option::of(topic()).prop_map(ListStep::Add),
        1 => (0..99_u64).prop_map(ListStep::Drop),
        2 => search.prop_map(|(selector, from, count, began)| {
            ListStep::Search { selector, from, count, began }
        }),
    ]
}

fn is_selected(selector: &Selector, whole_payload: &[u8]) -> bool {
    let mut index = selector::SelectorIndex::default();
    index.get_or_insert(selector, 0);
    index.matching(split_topic(whole_payload).0).next().is_some()
}

proptest! {
    #[test]
    fn the_index_finds_what_a_walk_of_the_list_finds(
        steps in proptest::collection::vec(any_list_step(), 1..100),
    ) {
        let mut host = Host::new();
        let mut index = ListIndex::default();
        let mut payloads = Vec::new();
        for step in steps {
            let end = host.mailbox.deliveries();
            match step {
                ListStep::Add(topic) => {
                    let payload = topic.and_then(|topic| with_topic(topic, b"")).unwrap_or_default();
                    host.listed.insert(end, payload.clone());
                    host.mailbox.add(&delivered(end, payload.clone()));
                    payloads.push(payload);
                }
                ListStep::Drop(position) => _ = host.listed.remove(&(position % (end + 1))),
                ListStep::Search { selector, from, count, began } => {
                    let began = Time::from_millis(began);
                    let from = from % (end + 1);
                    let range = from..end.min(from + count);
                    let (mut found, gone, first) = host.with_list(|_, listed| {
                        let found = index.find(&[&selector], range.clone(), listed);
                        let found = Vec::from_iter(found.into_iter().flatten());
                        let gone = index.count_gone(&[&selector], began, range.clone(), listed);
                        (found, gone, (count % 4 == 0).then(|| index.first_since(began, listed)))
                    });

                    let is_listed = |at: &u64| host.listed.contains_key(at);
                    let is_wanted = |at: &u64| is_selected(&selector, &payloads[*at as usize]);
                    found.retain(is_listed);
                    found.sort_unstable();
                    let wanted = range.clone().filter(is_listed).filter(is_wanted);
                    prop_assert_eq!(found, Vec::from_iter(wanted));

                    // The count has each wanted message that is gone, and may have unwanted ones.
                    let all_gone = range.filter(|at| !is_listed(at) && audience_at(*at).has(began));
                    let least = all_gone.clone().filter(is_wanted).count();
                    prop_assert!((least..=all_gone.count()).contains(&(gone as usize)));

                    let walked = (0..end).filter(is_listed).find(|at| published_at(*at) >= began);
                    if let Some(first) = first {
                        prop_assert!(first <= walked.unwrap_or(end));
                        prop_assert!(first == end || published_at(first) >= began);
                    }
                }
            }
        }
    }
}
