//! Handshakes over real sockets: which callers are accepted, and the result at each side.

use tokio::net::TcpListener;

use std::sync::LazyLock;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;

use super::by_name::open_first;
use super::over_tcp::{accept, open};
use super::*;
use crate::net::secure::{Dialling, KnownSeeds, NetworkKey, NetworkKeys, Secret};
use crate::net::transport::connect;
use crate::proto::message::{Hello, Role};

static TCP: LazyLock<Transport> = LazyLock::new(Transport::default);

/// The longest wait for something that should happen.
const TIMEOUT: Duration = Duration::from_secs(30);

fn network() -> Network {
    Network::new("test", [seed()])
}

fn seed() -> Addr {
    ([127, 0, 0, 1], 5000).into()
}

fn caller() -> Addr {
    ([127, 0, 0, 1], 6000).into()
}

fn process(key: &NetworkKey) -> Security {
    process_that_knows(key, None)
}

/// A process that has this identity recorded for its seed.
fn process_that_knows(key: &NetworkKey, identity: Option<Identity>) -> Security {
    let seeds = KnownSeeds::new([(seed(), identity)], |_, _| Ok(()));
    Security::new(NetworkKeys::of(key.clone()), Secret::fresh().unwrap(), seeds)
}

fn hello(role: Role, from: Addr, purpose: Purpose) -> Hello {
    network().hello(role, from, 7, purpose)
}

/// Sends a hello to a process that accepts every valid caller. Returns the results of both sides.
async fn meet(
    dialling: Option<&Security>,
    accepting: Option<&Security>,
    hello: &Hello,
) -> (Result<Welcome, OpenError>, Result<Hello, AcceptError>) {
    let (opened, heard) = meet_on(Terms::ours(dialling), Terms::ours(accepting), hello).await;
    (opened.map(|(_, welcome)| welcome), heard.map(|(_, hello)| hello))
}

/// Like `meet`, with these settings. Also returns the version that each side speaks.
async fn meet_on(
    dialling: Terms<'_>,
    accepting: Terms<'_>,
    hello: &Hello,
) -> (Result<(ProtocolVersion, Welcome), OpenError>, Result<(ProtocolVersion, Hello), AcceptError>)
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let to = Addr::from(at);
    let answering = async {
        let (stream, _) = listener.accept().await.unwrap();
        let (mut opened, hello) = accept_on(stream.try_into()?, &network(), accepting).await?;
        let (role, from) = (Role::Peer, to);
        let welcome =
            Welcome { role, from, incarnation: 8, leaving: false, clock: 0, identity: None };
        let me = accepting.security.map(Security::identity);
        let mut bytes =
            response_bytes(me.as_ref(), &Answer::Welcome(welcome).into(), opened.version).unwrap();
        if let Some((session, _)) = opened.session.as_deref_mut() {
            let plain = std::mem::take(&mut bytes);
            session.sealer.seal(&plain, &mut bytes).unwrap();
        }
        opened.stream.write_all(&bytes).await.unwrap();
        Ok((opened.version, hello))
    };
    let hello = &hello.clone();
    let dial = timeout(
        TIMEOUT,
        dial_until_answered(&TCP, to, at, hello, Instant::now() + TIMEOUT, dialling),
    );
    let (opened, heard) = tokio::join!(dial, answering);
    (
        opened
            .unwrap()
            .map(|(opened, welcome)| (opened.version, welcome))
            .map_err(OpenFailure::into_error),
        heard,
    )
}

#[tokio::test]
async fn two_builds_agree_on_the_highest_common_version_or_refuse_cleanly() {
    let key = NetworkKey::fresh().unwrap();
    let (ours, theirs) = (process(&key), process(&key));
    let hello = hello(Role::Peer, caller(), Purpose::Link);
    for (dials, accepts, expected) in [
        ((16, 16), (16, 17), Some(16)),
        ((16, 17), (16, 16), Some(16)),
        ((16, 18), (15, 17), Some(17)),
        ((16, 16), (17, 17), None),
        ((17, 18), (16, 16), None),
    ] {
        for is_sealed in [false, true] {
            let [dials, accepts] = [dials, accepts].map(|(low, high)| VersionRange::new(low, high));
            let terms = |speaks, security| Terms {
                speaks,
                security: is_sealed.then_some(security),
                redials: true,
            };
            let met = meet_on(terms(dials, &ours), terms(accepts, &theirs), &hello).await;
            let Some(expected) = expected else {
                assert_eq!(met.0, Err(refusal_of(Refused::Version)));
                let (refused, who) = (met.1.err().unwrap(), (!is_sealed).then(caller));
                assert!(
                    matches!(refused, AcceptError::NoVersion { theirs, ours, by }
                        if (theirs, ours, by) == (dials, accepts, who)),
                    "{refused:?}"
                );
                continue;
            };
            let versions = [met.0.unwrap().0, met.1.unwrap().0].map(ProtocolVersion::number);
            assert_eq!(versions, [expected; 2], "{dials} calls {accepts}");
        }
    }
}

/// Relays bytes between two processes that support version 17, and changes the versions in the
/// caller's hello. So the other side treats the caller as an older process.
async fn carry_an_older_opening(listener: &TcpListener, to: SocketAddr) {
    let (mut caller, _) = listener.accept().await.unwrap();
    let mut called = TcpStream::connect(to).await.unwrap();
    let mut beginning = [0; codec::HEADER + 6];
    caller.read_exact(&mut beginning).await.unwrap();
    assert_eq!(beginning[codec::HEADER + 4..], [16, 17]);
    beginning[codec::HEADER + 5] = 16;
    called.write_all(&beginning).await.unwrap();
    // The relay ends when either side closes the connection.
    let _ = tokio::io::copy_bidirectional(&mut caller, &mut called).await;
}

#[tokio::test]
async fn a_man_in_the_middle_cannot_downgrade_the_version() {
    let key = NetworkKey::fresh().unwrap();
    let (ours, theirs, speaks) = (process(&key), process(&key), VersionRange::new(16, 17));
    let [between, called] = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [between, called] = [between, called].map(|listener| {
        listener.set_nonblocking(true).unwrap();
        TcpListener::from_std(listener).unwrap()
    });
    let (at, to) = (between.local_addr().unwrap(), called.local_addr().unwrap());
    let hello = hello(Role::Peer, caller(), Purpose::Link);
    let dials = dial(
        &TCP,
        at.into(),
        at,
        &hello,
        Instant::now() + TIMEOUT,
        Terms { speaks, ..Terms::ours(Some(&ours)) },
        0,
    );
    let accepts = async {
        let (stream, _) = called.accept().await.unwrap();
        let terms = Terms { speaks, ..Terms::ours(Some(&theirs)) };
        let accepted = accept_on(stream.try_into().unwrap(), &network(), terms).await;
        assert!(matches!(accepted, Err(AcceptError::Refused(Refused::WrongKey, None))));
    };
    let (dialled, (), ()) = tokio::join!(dials, accepts, carry_an_older_opening(&between, to));
    assert!(dialled.is_err(), "it knows which versions it has named");
}

#[tokio::test]
async fn a_legacy_process_and_this_one_understand_each_others_refusal() {
    // A hello of version 7, and the answer with which old versions refuse another one.
    let hello_7 = format!(
        "00000043524d494c070972756d6f726d696c6c{}01007f000001fb70170501fd26e94afda1010000",
        "03".repeat(32)
    );
    let refusal_7 = [0, 0, 0, 3, 1, 0, 0];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let old_calls = async {
        let mut old = TcpStream::connect(at).await.unwrap();
        old.write_all(&const_hex::decode(&hello_7).unwrap()).await.unwrap();
        let mut answer = Vec::new();
        old.read_to_end(&mut answer).await.unwrap();
        answer
    };
    let accepts = async {
        let (stream, _) = listener.accept().await.unwrap();
        accept(stream, &network(), None).await.err().unwrap().to_string()
    };
    let (answer, told) = tokio::join!(old_calls, accepts);
    assert_eq!(answer, refusal_7);
    assert_eq!(
        told,
        format!(
            "no protocol version in common: it speaks 7, this process {}",
            VersionRange::ours()
        )
    );

    let key = NetworkKey::fresh().unwrap();
    let (security, hello) = (process(&key), hello(Role::Peer, caller(), Purpose::Link));
    for security in [None, Some(&security)] {
        let old_answers = async {
            let (mut old, _) = listener.accept().await.unwrap();
            let frame = read_opening(&mut old, &mut BytesMut::new()).await.unwrap();
            assert!(frame[4] > 7, "the one byte in which it looks for another version");
            old.write_all(&refusal_7).await.unwrap();
            old
        };
        let dial = open(at.into(), &hello, TIMEOUT, security);
        let (opened, _old) = tokio::join!(dial, old_answers);
        assert_eq!(opened.err(), Some(refusal_of(Refused::Version)));
    }
}

#[tokio::test]
async fn both_ends_of_an_encrypted_link_are_authenticated() {
    let key = NetworkKey::fresh().unwrap();
    let (ours, theirs) = (process(&key), process(&key));
    let hello = hello(Role::Peer, caller(), Purpose::Link);
    let (welcome, heard) = meet(Some(&ours), Some(&theirs), &hello).await;
    assert_eq!(welcome.unwrap().identity, Some(theirs.identity()));
    assert_eq!(heard.unwrap(), Hello { identity: Some(ours.identity()), ..hello.clone() });
    let (welcome, heard) = meet(None, None, &hello).await;
    assert_eq!((welcome.unwrap().identity, heard.unwrap().identity), (None, None));
}

#[tokio::test]
async fn a_probe_authenticates_both_ends_and_is_refused_by_another_network() {
    let key = NetworkKey::fresh().unwrap();
    let (ours, theirs) = (process(&key), process(&key));
    let probe = hello(Role::Peer, caller(), Purpose::Probe);
    let (welcome, heard) = meet(Some(&ours), Some(&theirs), &probe).await;
    assert_eq!(welcome.unwrap().identity, Some(theirs.identity()));
    assert_eq!(heard.unwrap(), Hello { identity: Some(ours.identity()), ..probe.clone() });
    let elsewhere = Hello { network: "other".to_owned(), ..probe };
    let (refused, heard) = meet(Some(&ours), Some(&theirs), &elsewhere).await;
    assert_eq!(refused, Err(refusal_of(Refused::Network)));
    assert!(matches!(heard, Err(AcceptError::Refused(Refused::Network, Some(_)))));
}

#[tokio::test]
async fn a_caller_without_the_key_is_refused_and_both_ends_get_the_reason() {
    let [one, other] = [(); 2].map(|()| process(&NetworkKey::fresh().unwrap()));
    let hello = hello(Role::Peer, caller(), Purpose::Link);
    for (dialling, accepting, expected) in [
        (Some(&one), Some(&other), Refused::WrongKey),
        (None, Some(&one), Refused::Plain),
        (Some(&one), None, Refused::Encrypted),
    ] {
        let (opened, heard) = meet(dialling, accepting, &hello).await;
        assert!(matches!(heard, Err(AcceptError::Refused(refused, None)) if refused == expected));
        assert_eq!(opened, Err(refusal_of(expected)));
    }
}

#[tokio::test]
async fn an_impostor_cannot_connect_as_a_seed() {
    let key = NetworkKey::fresh().unwrap();
    let caller = process(&key);
    let (right, wrong) = (Some(caller.identity()), Some(process(&key).identity()));
    for (known, purpose, expected) in [
        (right, Purpose::Council, None),
        (wrong, Purpose::Council, Some(Refused::WrongIdentity)),
        (None, Purpose::Council, Some(Refused::UnknownIdentity)),
        (wrong, Purpose::Membership, Some(Refused::WrongIdentity)),
        (wrong, Purpose::Probe, None),
        (None, Purpose::Probe, None),
    ] {
        let accepting = process_that_knows(&key, known);
        let hello = hello(Role::Seed, seed(), purpose);
        let (opened, heard) = meet(Some(&caller), Some(&accepting), &hello).await;
        match expected {
            None => assert!(opened.is_ok() && heard.is_ok()),
            Some(refused) => {
                assert_eq!(opened, Err(refusal_of(refused)), "encrypted, but no link");
                let by = Some(seed());
                assert!(
                    matches!(heard, Err(AcceptError::Refused(r, b)) if (r, b) == (refused, by))
                );
            }
        }
    }
}

#[tokio::test]
async fn a_plaintext_answer_is_not_trusted_on_an_encrypted_link() {
    let key = NetworkKey::fresh().unwrap();
    let refusal = |reason| {
        let answer = Answer::Refused(Refusal { reason, others: Vec::new() });
        response_bytes(None, &answer.into(), codec::HIGHEST).unwrap()
    };
    for (said, expected) in [
        (refusal(Refused::NotMember), OpenError::Garbage),
        (refusal(Refused::Leaving), OpenError::Garbage),
        (refusal(Refused::Encrypted), refusal_of(Refused::Encrypted)),
        (codec::NO_VERSION.to_vec(), refusal_of(Refused::Version)),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = Addr::from(listener.local_addr().unwrap());
        let in_between = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&said).await.unwrap();
            stream
        };
        let hello = hello(Role::Peer, caller(), Purpose::Link);
        let security = process(&key);
        let dial = open(to, &hello, TIMEOUT, Some(&security));
        let (opened, _stream) = tokio::join!(dial, in_between);
        assert_eq!(opened.err(), Some(expected));
    }
}

#[tokio::test]
async fn an_unproven_identity_is_refused() {
    let key = NetworkKey::fresh().unwrap();
    let (ours, theirs, victim) = (process(&key), process(&key), process(&key));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = listener.local_addr().unwrap();
    let lying = async {
        let mut stream = TcpStream::connect(to).await.unwrap();
        let (dialling, first) =
            Dialling::begin(&ours, 0, &codec::prologue(VersionRange::ours())).unwrap();
        stream
            .write_all(&codec::encode_sealed_opening(&first, VersionRange::ours()).unwrap())
            .await
            .unwrap();
        let frame = read_opening(&mut stream, &mut BytesMut::new()).await.unwrap();
        let hello = hello(Role::Peer, caller(), Purpose::Link);
        let inner = codec::encode_inner_greeting(&victim.identity(), &hello.clone()).unwrap();
        let reply = codec::sealed_reply(&frame).unwrap();
        let (third, _) = dialling.finish(reply, &inner).unwrap();
        stream.write_all(&codec::encode_sealed_hello(&third).unwrap()).await.unwrap();
        stream
    };
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        accept(stream, &network(), Some(&theirs)).await
    };
    let (_stream, heard) = tokio::join!(lying, accepting);
    assert!(matches!(heard, Err(AcceptError::Impostor)));
}

#[tokio::test]
async fn a_hello_is_accepted_byte_by_byte() {
    let mut bytes = Vec::new();
    codec::encode_greeting(
        &hello(Role::Peer, caller(), Purpose::Link),
        VersionRange::ours(),
        &mut bytes,
    )
    .unwrap();
    // Each read returns a single byte.
    let (mut says, mut hears) = tokio::io::duplex(1);
    let mut rest = BytesMut::new();
    let saying = async { says.write_all(&bytes).await.unwrap() };
    let (frame, ()) = tokio::join!(read_opening(&mut hears, &mut rest), saying);
    assert_eq!(frame.unwrap(), bytes[codec::HEADER..]);
}

/// The address of a process that answers every probe.
async fn welcoming() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut opened, _) = accept(stream, &network(), None).await.unwrap();
            let (role, from) = (Role::Seed, seed());
            let welcome =
                Welcome { role, from, incarnation: 0, leaving: false, clock: 0, identity: None };
            let bytes =
                response_bytes(None, &Answer::Welcome(welcome).into(), opened.version).unwrap();
            opened.stream.write_all(&bytes).await.unwrap();
        }
    });
    at
}

#[tokio::test]
async fn patience_is_only_for_a_connection_that_stays_open() {
    const WITHIN: Duration = Duration::from_millis(500);
    let greeting = hello(Role::Peer, caller(), Purpose::Probe);
    let dial = async |at: SocketAddr, patience| {
        let limits = DialLimits { within: WITHIN, patience, redials: true };
        let dial = greet(&TCP, at.into(), Vec::new(), &greeting, limits, None);
        timeout(TIMEOUT, dial).await.unwrap().map(drop).map_err(OpenFailure::into_error)
    };
    let (busy, endless) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), 100 * TIMEOUT);
    let at = busy.local_addr().unwrap();
    let answer_late = async {
        let (mut stream, _) = busy.accept().await.unwrap();
        tokio::time::sleep(2 * WITHIN).await;
        let mut process = TcpStream::connect(welcoming().await).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut stream, &mut process).await;
    };
    assert_eq!(tokio::join!(dial(at, endless), answer_late).0, Ok(()));
    assert_eq!(dial(at, Duration::ZERO).await, Err(OpenError::TimedOut));

    tokio::spawn(async move { while busy.accept().await.is_ok() {} });
    assert_eq!(dial(at, endless).await, Err(OpenError::TimedOut), "it closes each connection");
}

/// Counts the connections of one dial to a program that closes each at once.
async fn connections_of_a_dial(redials: bool) -> usize {
    let foreign = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = foreign.local_addr().unwrap();
    let greeting = hello(Role::Peer, caller(), Purpose::Probe);
    let limits = DialLimits { within: Duration::from_secs(1), patience: Duration::ZERO, redials };

    let mut count = 0;
    let close_each = async {
        while foreign.accept().await.is_ok() {
            count += 1;
        }
    };
    tokio::select! {
        result = greet(&TCP, at.into(), Vec::new(), &greeting, limits, None) => {
            let expected = if redials { OpenError::TimedOut.into() } else { OpenFailure::Closed };
            assert_eq!(result.map(drop), Err(expected));
        }
        () = close_each => panic!("the listener has failed"),
    }
    count
}

#[tokio::test]
async fn a_program_that_closes_each_connection_gets_few_of_them() {
    assert_eq!(connections_of_a_dial(false).await, 1);
    let with_redials = connections_of_a_dial(true).await;
    assert!((2..=6).contains(&with_redials), "{with_redials}");
}

#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a bound port that refuses")]
#[tokio::test]
async fn all_addresses_of_a_name_are_tried_without_blocking_each_other() {
    let name = Addr::named("several.test", 5000).unwrap();
    // The port is taken by a socket that does not listen, so connections to it are refused.
    let deaf = TcpSocket::new_v4().unwrap();
    deaf.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let refused = deaf.local_addr().unwrap();
    // The system accepts connections to this port, but no process answers them.
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = mute.local_addr().unwrap();
    let good = welcoming().await;
    let hello = hello(Role::Peer, caller(), Purpose::Probe);
    let within = Duration::from_secs(3_600);
    let dial = async |addresses: Vec<SocketAddr>| {
        let greeting = hello.clone();
        let dial = open_first(
            &TCP,
            name,
            addresses,
            &greeting,
            Instant::now() + within,
            Terms::ours(None),
        );
        timeout(TIMEOUT, dial).await.expect("nobody is waited for in vain").map(|(_, who)| who.from)
    };
    assert_eq!(dial(vec![refused, good]).await, Ok(seed()));
    assert_eq!(dial(vec![silent, silent, good]).await, Ok(seed()));
    assert_eq!(dial(vec![refused, refused]).await, Err(OpenError::Unreachable.into()));
    // At one of the addresses another network answers, which is reported. At the other one no
    // process listens.
    let foreign = Hello { network: "other".to_owned(), ..hello.clone() };
    let dial = open_first(
        &TCP,
        name,
        vec![good, refused],
        &foreign,
        Instant::now() + TIMEOUT,
        Terms::ours(None),
    )
    .await;
    assert_eq!(dial.err(), Some(refusal_of(Refused::Network).into()));
}

#[tokio::test]
async fn an_unresolved_name_is_no_evidence_of_a_failure() {
    let hello = hello(Role::Peer, caller(), Purpose::Probe);
    let unheard = "[100::7]:5000".parse().unwrap();
    let opened = open(unheard, &hello, TIMEOUT, None).await;
    let error = opened.err().unwrap();
    assert!(error == OpenError::Unresolved && error.proves_nothing(), "{error:?}");
}

#[cfg(unix)]
#[test]
fn connect_errors_are_classified_by_what_they_prove() {
    use nix::errno::Errno::*;
    let known = |error| DialError::Final(error);
    let table = [
        (&[ECONNREFUSED][..], known(OpenError::Unreachable)),
        (&[ETIMEDOUT, EHOSTUNREACH, EHOSTDOWN, ENETUNREACH], known(OpenError::TimedOut)),
        (&[ECONNRESET, ECONNABORTED, EINTR], DialError::NoAnswer),
        (&[EMFILE, ENFILE, ENOBUFS, ENOMEM, EAGAIN, ENETDOWN], known(OpenError::Local)),
        (&[EINVAL, EACCES, EPERM], known(OpenError::TimedOut)),
        (&[EADDRNOTAVAIL, EADDRINUSE, EAFNOSUPPORT], known(OpenError::Local)),
    ];
    for (errors, evidence) in table {
        for error in errors {
            let failed = std::io::Error::from_raw_os_error(*error as i32);
            assert_eq!(evidence_of(&failed, || true), evidence, "{error}");
        }
    }
    let no_route = std::io::Error::from_raw_os_error(ENETUNREACH as i32);
    assert_eq!(evidence_of(&no_route, || false), known(OpenError::Local), "no network here");
}

/// A listener with a full queue leaves a connect pending, as a closed port does on Windows.
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: a full queue that stays silent")]
#[tokio::test]
async fn a_pending_connect_to_this_machine_counts_as_refused_where_refusals_are_slow() {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();
    let (at, limit) = (listener.local_addr().unwrap(), Duration::from_millis(250));
    let mut queued = Vec::new();
    while let Ok(stream) = timeout(limit, connect(at, false, None)).await {
        queued.push(stream.unwrap());
    }
    let error = connect(at, true, Some(limit)).await.unwrap_err();
    assert_eq!(evidence_of(&error, || true), DialError::Final(OpenError::Unreachable));
}
