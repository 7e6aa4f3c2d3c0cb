//! Fuzzes the bytes of a connection: frames, hellos, answers and messages.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use rumormill::internals::net::codec::{self, HEADER, HIGHEST, VersionRange};

fuzz_target!(|data: &[u8]| {
    let _ = codec::decode_opening(data).and_then(|opening| opening.greeting());
    let _ = codec::decode_inner_greeting(data);
    let _ = codec::decode_response(data, VersionRange::ours());
    // Each message that can be read can also be written, and is the same when read again.
    if let Ok(message) = codec::decode_envelope(data, HIGHEST) {
        let mut bytes = Vec::new();
        if codec::encode_envelope(&message, HIGHEST, &mut bytes).is_ok() {
            let again = codec::decode_envelope(&bytes[HEADER..], HIGHEST);
            assert_eq!(again.ok(), Some(message.clone()));
        }
    }
    for mut frames in [codec::frames(), codec::opening_frames()] {
        let mut buffer = BytesMut::from(data);
        while let Ok(Some(_)) = codec::next_frame(&mut frames, &mut buffer) {}
    }
});
