//! Each piece of advice that names a setting or a command, with its words for the programs and for
//! the library.
//!
//! An operator of the programs has CONFIG, signals, options and routes. An application has methods
//! in their place. Log lines and reasons are released as text, and some reasons arrive from other
//! nodes. So a machine writes the words for the programs, and [`for_library`] recognises the whole
//! piece. `tests/api/architecture.rs` checks that no advice is written elsewhere.

/// Defines a constant with the words for the programs, and lists both forms.
macro_rules! advice {
    ($($name:ident: $programs:literal, $library:literal;)*) => {
        $(pub(crate) const $name: &str = $programs;)*
        const BOTH_FORMS: &[(&str, &str)] = &[$(($name, $library)),*];
    };
}

advice! {
    // Seeds that refuse a peer.
    RAISE_MAX_MEMBERS:
        "(--max-members)",
        "(max_members)";
    RAISE_MAX_PER_SOURCE:
        "(--max-members-per-source)",
        "(max_members_per_source)";
    PEER_UNREACHABLE:
        "no answer at that address: its port has to be open to the seeds, and --advertise has to name an address that they reach",
        "no answer at that address: its port has to be open to the seeds, and advertise() has to name an address that they reach";
    PEER_LATE:
        "no answer at that address in time: the peer may be far away or busy, and the next attempt allows for its round trip; if that fails too, check --advertise, firewalls and the seeds' --probe-timeout",
        "no answer at that address in time: the peer may be far away or busy, and the next attempt allows for its round trip; if that fails too, check advertise(), firewalls and the seeds' probe_timeout";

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
    ONE_SEED_AT_A_TIME:
        "change one seed at a time, or give a quorum of the seeds in force this CONFIG and SIGHUP",
        "change one seed at a time, or pass this list to set_seeds() at a quorum of the seeds in force";
    MAKE_SEED_AGAIN:
        "to make it a seed again, write its CONFIG anew with the seeds in force and itself (alone it would found a second network); with a key, also give those seeds that CONFIG and SIGHUP",
        "to make it a seed again, start it with the seeds in force and itself (alone it would found a second network); with a key, also pass that list to set_seeds() at those seeds";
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
        "give the writes up: take that lock once without --fenced, or after a restore run peer --attach ADDR give-up --all",
        "give the writes up: call give_up_lost_writes() of the claim, or after a restore give_up_all_lost_writes() of a peer";

    // Keys and signatures.
    LINK_PLAIN:
        "the link is not encrypted: start it with the network's --key-file",
        "the link is not encrypted: start it with the network's keys()";
    LINK_ENCRYPTED:
        "the link is encrypted, and this process has no --key-file",
        "the link is encrypted, and this process has no keys()";
    WRONG_IDENTITY:
        "another process is known at that address: put its file `identity` back, or for a seed write the new one into CONFIG (--print-identity) and send SIGHUP, at a quorum of the others",
        "another process is known at that address: put its file `identity` back, or for a seed pass a list with its new identity() to set_seeds(), at a quorum of the others";
    SIGNING_DIFFERS:
        "only one of the two has --unsigned-gossip; all members sign until all have it",
        "only one of the two has signed(false); all members sign until all have it";
    UNSIGNED:
        "they are not signed; give --unsigned-gossip to all peers or to none",
        "they are not signed; give signed(false) to all peers or to none";

    // Disks, ports and stops.
    CHECK_VOLUME:
        "check the volume of --data-dir",
        "check the volume of data_dir()";
    CALLER_SPEAKS_HTTP:
        "the caller speaks HTTP, but this port takes only rumormill links; HTTP is served at the address of --http",
        "the caller speaks HTTP, but this port takes only rumormill links";
    DRAIN_TIMEOUT:
        "--drain-timeout has passed before a member that stays had them",
        "drain_timeout has passed before a member that stays had them";
}

/// Adds the way out for a network whose stored seed list is left over from an experiment.
pub(crate) fn or_begin_afresh(advice: &str) -> String {
    format!("{advice}; {BEGIN_AFRESH}")
}

/// Returns `text` with each piece of advice for the programs replaced by its words for the library.
pub(crate) fn for_library(text: &str) -> String {
    let mut reworded = text.to_owned();
    for (program_words, library_words) in BOTH_FORMS {
        if text.contains(program_words) {
            reworded = reworded.replace(program_words, library_words);
        }
    }
    reworded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_piece_has_its_own_words_for_the_library_and_they_name_nothing_of_the_programs() {
        for (for_programs, own) in BOTH_FORMS {
            assert_eq!(for_library(&format!("seed: {for_programs}.")), format!("seed: {own}."));
            for word in ["CONFIG", "SIGHUP", "--", "/view"] {
                assert!(!own.contains(word), "{own}");
            }
        }
    }
}
