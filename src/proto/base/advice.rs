//! Each piece of advice that names a setting or a command, with its words for the programs and for
//! the library.
//!
//! An operator of the programs has CONFIG, signals, options and routes. An application has methods
//! in their place. A machine chooses the words by the [`Reader`] in its settings.
//! `tests/api/architecture.rs` checks that no advice is written elsewhere.

/// The kind of user for whom a node words its advice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Reader {
    /// The operator of the program `seed` or `peer`.
    #[default]
    Operator,
    /// The author of an application that embeds the node.
    Programmer,
}

/// One piece of advice, in the words for each [`Reader`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Advice {
    for_operator: &'static str,
    for_programmer: &'static str,
}

impl Advice {
    /// Advice that names no setting, so its words are the same for each reader.
    pub(crate) const fn plain(words: &'static str) -> Self {
        Self { for_operator: words, for_programmer: words }
    }

    pub(crate) fn words(self, reader: Reader) -> &'static str {
        match reader {
            Reader::Operator => self.for_operator,
            Reader::Programmer => self.for_programmer,
        }
    }

    /// Whether another node has sent this advice. On the wire a reason is only a text.
    pub(crate) fn is(self, reason: &str) -> bool {
        [self.for_operator, self.for_programmer].contains(&reason)
    }
}

/// Defines a constant for each piece of advice.
macro_rules! advice {
    ($($name:ident: $for_operator:literal, $for_programmer:literal;)*) => {
        $(pub(crate) const $name: Advice =
            Advice { for_operator: $for_operator, for_programmer: $for_programmer };)*
        #[cfg(test)]
        const ALL: &[Advice] = &[$($name),*];
    };
}

advice! {
    // The list of seeds, at a seed.
    NOT_LISTED:
        "not in the seed list in force; give a quorum of its seeds this CONFIG and SIGHUP",
        "not in the seed list in force; pass this list to set_seeds() at a quorum of its seeds";
    LISTED_SEED_HAS_NETWORK:
        "a listed seed has a network: give a quorum of its seeds this CONFIG and SIGHUP, or remove that seed from this CONFIG",
        "a listed seed has a network: pass this list to set_seeds() at a quorum of its seeds, or remove that seed from this list";
    LATER_LIST_SILENT:
        "peers have this later list, but no quorum of it answers: start its seeds, or give the peers a CONFIG with the seeds in force and SIGHUP",
        "peers have this later list, but no quorum of it answers: start its seeds, or pass the seeds in force to set_seeds() at the peers";
    NEW_SEED_NOT_LISTED:
        "this new seed is not in that list yet; give a quorum of the seeds in force this CONFIG and SIGHUP",
        "this new seed is not in that list yet; pass this list to set_seeds() at a quorum of the seeds in force";
    LIST_NOT_SIGNED:
        "no quorum of known seeds has signed it; write the seeds in force into CONFIG, and send SIGHUP",
        "no quorum of known seeds has signed it; pass the seeds in force to set_seeds()";
    OWN_LIST_DIFFERS:
        "its own CONFIG does not say so; update it, and send it SIGHUP",
        "its own seed list does not say so; pass the new one to set_seeds() there";
    KEEP_ONE_SEED:
        "keep one of the seeds in force in CONFIG, and remove it with a second edit",
        "keep one of the seeds in force in the seed list, and remove it with a second call of set_seeds()";
    OLD_SEEDS_SILENT:
        "no quorum of the seeds in force answers: start the old seeds once with this CONFIG, or remove the data directory to begin afresh; --force-new-network keeps the members",
        "no quorum of the seeds in force answers: start the old seeds once with this seed list, or remove the data directory to begin afresh; forces_new_network keeps the members";
    LIST_NOT_SHARED:
        "to change the seeds, give this CONFIG and SIGHUP to a quorum of the seeds in force, and to the seeds that stay; otherwise write the seeds in force into this CONFIG",
        "to change the seeds, pass this list to set_seeds() at a quorum of the seeds in force, and at the seeds that stay; otherwise pass the seeds in force here";
    MAKE_SEED_AGAIN:
        "to make it a seed again, write its CONFIG anew with the seeds in force and itself (alone it would found a second network); also give those seeds that CONFIG and SIGHUP",
        "to make it a seed again, start it with the seeds in force and itself (alone it would found a second network); also pass that list to set_seeds() at those seeds";
    CALLER_NOT_LISTED:
        "the caller is in no seed list; if it is a new seed, add it to CONFIG here, and send SIGHUP",
        "the caller is in no seed list; if it is a new seed, pass a list with it to set_seeds() here";
    CALLED_LACKS_SEED:
        "that process is a peer, or its seed list lacks this seed; to add this seed, give a quorum of the seeds in force this CONFIG and SIGHUP",
        "that process is a peer, or its seed list lacks this seed; to add this seed, pass this list to set_seeds() at a quorum of the seeds in force";

    // The list of seeds, at a peer too.
    BEGIN_AFRESH:
        "to begin afresh instead and lose all stored data, stop all processes and remove their --data-dir (by default ./data)",
        "to begin afresh instead and lose all stored data, stop all nodes and remove their data_dir()";
    LIST_BEHIND:
        "write the seeds in force into CONFIG, then send this process SIGHUP; only a later edit changes the list",
        "pass the seeds in force to set_seeds(); only a later call changes the list";
    LIST_MAY_BE_ADOPTED:
        "unless the seeds are about to adopt this CONFIG",
        "unless the seeds are about to adopt this seed list";
    CORRECT_LIST:
        "or correct CONFIG; this peer keeps trying",
        "or correct the seed list; this peer keeps trying";
    LIST_UNVERIFIED:
        "a member has this later list, which this peer cannot verify; if its seeds are right, write them into CONFIG, and send SIGHUP",
        "a member has this later list, which this peer cannot verify; if its seeds are right, pass them to set_seeds()";
    NO_QUORUM:
        "start those seeds; if they are lost, write the present seeds and any new identities into CONFIG, and send SIGHUP",
        "start those seeds; if they are lost, pass the present seeds and any new identities to set_seeds()";
    CUT_OFF:
        "no seed and no neighbour answers; if other seeds are in force by now, write them into CONFIG, and send this process SIGHUP",
        "no seed and no neighbour answers; if other seeds are in force by now, pass them to set_seeds()";
    CUT_OFF_NOT_READY:
        "no seed and no neighbour answers; does CONFIG list the seeds in force?",
        "no seed and no neighbour answers; does the seed list have the seeds in force?";

    // Networks without seeds.
    ALONE:
        "no member answers, so this peer keeps its last list; check its network, or remove members that are gone with DELETE /view",
        "no member answers, so this peer keeps its last list; check its network, or remove members that are gone with operate(OperatorCommand::Remove)";
    REMOVED:
        "PUT /view with this address, at any replica, lets it in again",
        "operate(OperatorCommand::Admit) with this address, at any replica, lets it in again";
    REMOVED_NOT_READY:
        "removed from the network; PUT /view lets it in again",
        "removed from the network; operate(OperatorCommand::Admit) lets it in again";
    ADDRESS_LOST:
        "no member reaches this peer at its address; if the address has changed, restart the peer or set --advertise, otherwise open its port",
        "no member reaches this peer at its address; if the address has changed, restart the peer or set advertise(), otherwise open its port";
    OTHER_SETTINGS:
        "the process there has another --network, or seeds; correct the address or the settings",
        "the process there has another network(), or seeds; correct the address or the settings";
    NETWORKS_APART:
        "the networks stay apart; PUT /view with this address joins them, stores included; give separate networks their own --network",
        "the networks stay apart; operate(OperatorCommand::Admit) with this address joins them, stores included; give separate networks their own network()";
    NETWORKS_JOINED:
        "both networks now have the members and keys of both; to keep networks apart, give each its own --network",
        "both networks now have the members and keys of both; to keep networks apart, give each its own network()";
    CONTACT_UNREACHED:
        "this peer has to reach the address that its contact advertises: open that port, or set --advertise there",
        "this peer has to reach the address that its contact advertises: open that port, or set advertise() there";
    GIVE_UP_DISKS:
        "start one of them again, or go on without their data: peer --attach ADDR give-up --all",
        "start one of them again, or go on without their data: give_up_all_lost_writes() of this peer";
    CONTACTS_UNHEARD:
        "this network has begun without these silent contacts, which may have data; start them, or remove each with DELETE /view",
        "this network has begun without these silent contacts, which may have data; start them, or remove each with operate(OperatorCommand::Remove)";
    GIVE_UP_CONTACT:
        "to start without its data, remove it with DELETE /view",
        "to start without its data, remove it with operate(OperatorCommand::Remove)";
    SAME_ADDRESS:
        "the process there advertises the same address as this peer; give each its own with --advertise",
        "the process there advertises the same address as this peer; give each its own with advertise()";
    REMOVE_SILENT:
        "if it is gone for good, remove it with DELETE /view",
        "if it is gone for good, remove it with operate(OperatorCommand::Remove)";

    // Locks.
    GIVE_UP_WRITES:
        "give the writes up: run peer --attach ADDR give-up NAME, or after a restore give-up --all",
        "give the writes up: call give_up_lost_writes() of the claim, or after a restore give_up_all_lost_writes() of a peer";

    // Signatures.
    SIGNING_DIFFERS:
        "only one of the two has --unsigned-gossip; all members sign until all have it",
        "only one of the two has signed(false); all members sign until all have it";

    // Stops.
    DRAIN_TIMEOUT:
        "--drain-timeout has passed before a member that stays had them",
        "drain_timeout has passed before a member that stays had them";
}

// The next pieces have one wording that names both settings. They go to another node, or are
// written where the reader is not known.
pub(crate) const RAISE_MAX_MEMBERS: &str = "(--max-members), or max_members in the library";
pub(crate) const RAISE_MAX_PER_SOURCE: &str =
    "(--max-members-per-source), or max_members_per_source in the library";
pub(crate) const PEER_UNREACHABLE: &str = "no answer at that address: its port has to be open to the seeds, and --advertise has to name an address that they reach (advertise() in the library)";
pub(crate) const PEER_LATE: &str = "no answer at that address in time: the peer may be far away or busy, and the next attempt allows for its round trip; if that fails too, check --advertise, firewalls and the seeds' --probe-timeout (advertise() and probe_timeout in the library)";
pub(crate) const LINK_PLAIN: &str =
    "the link is not encrypted: start it with the network's --key-file (keys() in the library)";
pub(crate) const LINK_ENCRYPTED: &str =
    "the link is encrypted, and this process has no --key-file (keys() in the library)";
pub(crate) const WRONG_IDENTITY: &str = "another process is known at that address: put its file `identity` back, or for a seed write the new one into CONFIG (--print-identity) and send SIGHUP, at a quorum of the others (identity() and set_seeds() in the library)";
pub(crate) const SHARED_IDENTITY: &str = "two running peers have the same file `identity`, as after a start from one disk image: stop one, delete that file in its data directory, and leave it out of the image";
pub(crate) const UNSIGNED: &str = "they are not signed; give --unsigned-gossip to all peers or to none (signed(false) in the library)";
pub(crate) const CHECK_VOLUME: &str = "check the volume of --data-dir (data_dir() in the library)";
pub(crate) const CALLER_SPEAKS_HTTP: &str = "the caller speaks HTTP, but this port takes only rumormill links; HTTP is served at the address of --http (http::serve in the library)";

/// Adds the way out for a network whose stored seed list is left over from an experiment.
pub(crate) fn or_begin_afresh(advice: &str, reader: Reader) -> String {
    format!("{advice}; {}", BEGIN_AFRESH.words(reader))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_for_a_programmer_name_nothing_of_the_programs() {
        for words in ALL.iter().map(|advice| advice.words(Reader::Programmer)) {
            for word in ["CONFIG", "SIGHUP", "--", "/view"] {
                assert!(!words.contains(word), "{words}");
            }
        }
    }
}
