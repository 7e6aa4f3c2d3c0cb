//! Fuzzes the bytes of a connection: frames, hellos, answers and messages.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use rumormill::net::codec::{self, HEADER, HIGHEST, VERSION_10, Versions};

fuzz_target!(|data: &[u8]| {
    let _ = codec::decode_opening(data).and_then(|opening| opening.hello());
    let _ = codec::decode_inner_hello(data);
    let _ = codec::decode_answer(data, Versions::ours());
    // Each message that can be read can also be written, and is the same when read again.
    if let Ok(message) = codec::decode_envelope(data, HIGHEST, None) {
        let mut bytes = Vec::new();
        if codec::encode_envelope(&message, HIGHEST, &mut bytes).is_ok() {
            let again = codec::decode_envelope(&bytes[HEADER..], HIGHEST, None);
            assert_eq!(again.ok(), Some(message.clone()));
        }
        let _ = codec::encode_envelope(&message, VERSION_10, &mut bytes);
    }
    if let Ok(message) = codec::decode(data, VERSION_10) {
        let mut bytes = Vec::new();
        if codec::encode(&message, VERSION_10, &mut bytes).is_ok() {
            assert_eq!(codec::decode(&bytes[HEADER..], VERSION_10).ok(), Some(message));
        }
        let _ = codec::decode_envelope(data, VERSION_10, None);
    }
    for mut frames in [codec::frames(), codec::opening_frames()] {
        let mut buffer = BytesMut::from(data);
        while let Ok(Some(_)) = codec::next_frame(&mut frames, &mut buffer) {}
    }
});
