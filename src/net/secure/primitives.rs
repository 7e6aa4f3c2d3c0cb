//! The cipher, the key agreement and the signatures of encrypted links.
//!
//! `snow` and ed25519-dalek implement all three. But graviola, which is formally verified
//! assembler, is faster: its X25519 takes a third of the time. So graviola is used on the
//! processors that it supports, with those two crates as the fallback. The bytes that are sent are
//! the same.

use std::sync::Arc;

use ed25519_dalek::{Signer, SigningKey, Verifier, VerifyingKey};
use snow::resolvers::{BoxedCryptoResolver, DefaultResolver};

/// Bytes of an authentication tag.
pub(super) const TAG: usize = 16;

/// The implementation for this processor.
pub(super) fn resolver() -> BoxedCryptoResolver {
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    if graviola::util::is_cpu_supported() {
        return Box::new(fast::Fast);
    }
    Box::new(DefaultResolver)
}

/// A key that signs, in the form that is fastest on this processor.
#[derive(Clone)]
pub(super) enum FastKey {
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    Graviola(Arc<graviola::signing::eddsa::Ed25519SigningKey>),
    Portable(Arc<SigningKey>),
}

impl FastKey {
    pub(crate) fn new(key: &SigningKey) -> Self {
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        if graviola::util::is_cpu_supported()
            && let Ok(key) = graviola::signing::eddsa::Ed25519SigningKey::from_bytes(key.as_bytes())
        {
            return Self::Graviola(Arc::new(key));
        }
        Self::Portable(Arc::new(key.clone()))
    }

    pub(crate) fn sign(&self, message: &[u8]) -> [u8; 64] {
        match self {
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            Self::Graviola(key) => key.sign(message),
            Self::Portable(key) => key.sign(message).to_bytes(),
        }
    }
}

/// A public key, in the form that is fastest on this processor.
#[derive(Clone, Debug)]
pub(super) enum FastPublicKey {
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    Graviola(Arc<graviola::signing::eddsa::Ed25519VerifyingKey>),
    Portable(Arc<VerifyingKey>),
}

impl FastPublicKey {
    pub(crate) fn new(key: VerifyingKey) -> Self {
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        if graviola::util::is_cpu_supported()
            && let Ok(key) =
                graviola::signing::eddsa::Ed25519VerifyingKey::from_bytes(key.as_bytes())
        {
            return Self::Graviola(Arc::new(key));
        }
        Self::Portable(Arc::new(key))
    }

    /// Checks the equation without the cofactor (RFC 8032, section 5.1.7), as both libraries do.
    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8; 64]) -> bool {
        match self {
            #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
            Self::Graviola(key) => key.verify(signature, message).is_ok(),
            Self::Portable(key) => key.verify(message, &signature.into()).is_ok(),
        }
    }
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod fast {
    use std::sync::OnceLock;

    use graviola::aead::AesGcm;
    use graviola::key_agreement::x25519::{PublicKey, StaticPrivateKey};
    use snow::Error;
    use snow::params::{CipherChoice, DHChoice, HashChoice};
    use snow::resolvers::{CryptoResolver, DefaultResolver};
    use snow::types::{Cipher, Dh, Hash, Random};
    use zeroize::Zeroizing;

    use super::TAG;

    /// The cipher and the key agreement of graviola. Everything else is from `snow`.
    pub(crate) struct Fast;

    impl CryptoResolver for Fast {
        fn resolve_rng(&self) -> Option<Box<dyn Random>> {
            DefaultResolver.resolve_rng()
        }

        fn resolve_dh(&self, choice: &DHChoice) -> Option<Box<dyn Dh>> {
            matches!(choice, DHChoice::Curve25519).then(|| Box::new(X25519::new([0; 32])) as _)
        }

        fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
            DefaultResolver.resolve_hash(choice)
        }

        fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
            // Without full optimisation, snow's cipher is many times slower.
            if slows_the_processor() && cfg!(fully_optimised) {
                return DefaultResolver.resolve_cipher(choice);
            }
            matches!(choice, CipherChoice::AESGCM).then(|| Box::new(Aes256Gcm::new(&[0; 32])) as _)
        }
    }

    /// Whether graviola's cipher costs more than it saves, although it has twice the speed of
    /// snow's.
    ///
    /// Intel's processors with AVX-512 but without VAES lower their clock after any instruction of
    /// 512 bits. graviola skips its code for AVX-512 there, but a wrongly predicted branch into it
    /// is enough to slow the whole process.
    fn slows_the_processor() -> bool {
        #[cfg(target_arch = "x86_64")]
        return is_x86_feature_detected!("avx512f") && !is_x86_feature_detected!("vaes");
        #[cfg(not(target_arch = "x86_64"))]
        false
    }

    struct Aes256Gcm {
        key: Zeroizing<[u8; 32]>,
        /// Computed at the first use, because a handshake sets many keys that it never uses.
        expanded: OnceLock<Box<AesGcm>>,
    }

    impl Aes256Gcm {
        fn new(key: &[u8; 32]) -> Self {
            Self { key: Zeroizing::new(*key), expanded: OnceLock::new() }
        }

        fn expanded(&self) -> &AesGcm {
            self.expanded.get_or_init(|| Box::new(AesGcm::new(&*self.key)))
        }
    }

    /// The nonce of a record: four zero bytes and its number, big-endian (Noise, section 12.4).
    fn nonce(number: u64) -> [u8; 12] {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&number.to_be_bytes());
        nonce
    }

    impl Cipher for Aes256Gcm {
        fn name(&self) -> &'static str {
            "AESGCM"
        }

        fn set(&mut self, key: &[u8; 32]) {
            *self = Self::new(key);
        }

        /// Writes the encrypted text and then its tag to `out`, and returns their length.
        fn encrypt(&self, number: u64, associated: &[u8], plain: &[u8], out: &mut [u8]) -> usize {
            // graviola encrypts in place.
            let mut tag = [0; TAG];
            let (text, rest) = out.split_at_mut(plain.len());
            text.copy_from_slice(plain);
            self.expanded().encrypt(&nonce(number), associated, text, &mut tag);

            rest[..TAG].copy_from_slice(&tag);
            plain.len() + TAG
        }

        /// Checks the tag at the end of `sealed`, writes the plain text to `out`, and returns its
        /// length.
        fn decrypt(
            &self,
            number: u64,
            associated: &[u8],
            sealed: &[u8],
            out: &mut [u8],
        ) -> Result<usize, Error> {
            let (text, tag) = sealed.split_last_chunk::<TAG>().ok_or(Error::Decrypt)?;

            // graviola decrypts in place.
            let out = out.get_mut(..text.len()).ok_or(Error::Decrypt)?;
            out.copy_from_slice(text);
            let opened = self.expanded().decrypt(&nonce(number), associated, out, tag);
            opened.map(|()| text.len()).map_err(|_| Error::Decrypt)
        }
    }

    struct X25519 {
        secret: [u8; 32],
        /// Computed at the first use, because snow begins with an empty key and replaces it.
        public: OnceLock<[u8; 32]>,
    }

    impl X25519 {
        fn new(secret: [u8; 32]) -> Self {
            Self { secret, public: OnceLock::new() }
        }

        fn key(&self) -> StaticPrivateKey {
            StaticPrivateKey::from_array(&self.secret)
        }
    }

    impl Dh for X25519 {
        fn name(&self) -> &'static str {
            "25519"
        }

        fn pub_len(&self) -> usize {
            32
        }

        fn priv_len(&self) -> usize {
            32
        }

        fn set(&mut self, secret: &[u8]) {
            self.secret.copy_from_slice(secret);
            self.public.take();
        }

        fn generate(&mut self, random: &mut dyn Random) -> Result<(), Error> {
            let mut secret = [0; 32];
            random.try_fill_bytes(&mut secret)?;
            *self = Self::new(secret);
            Ok(())
        }

        fn pubkey(&self) -> &[u8] {
            self.public.get_or_init(|| self.key().public_key().as_bytes())
        }

        fn privkey(&self) -> &[u8] {
            &self.secret
        }

        /// Writes the secret that this key shares with the key `public` to `out`. Also fails if the
        /// other key is a low-order point, which would make the shared secret predictable.
        fn dh(&self, public: &[u8], out: &mut [u8]) -> Result<(), Error> {
            let other = public.first_chunk().ok_or(Error::Dh)?;
            let shared = self.key().diffie_hellman(&PublicKey::from_array(other));
            let shared = shared.map_err(|_| Error::Dh)?;
            out.get_mut(..32).ok_or(Error::Dh)?.copy_from_slice(&shared.as_bytes());
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use snow::params::{CipherChoice, DHChoice};
    use snow::resolvers::CryptoResolver;

    /// Both ends of a link have to agree, even if graviola supports only one of the two processors.
    #[test]
    fn the_fast_primitives_match_the_default_ones() {
        for length in [0, 1, 200, 70_000] {
            let plain: Vec<u8> = (0..length).map(|at: u32| at as u8).collect();
            let ciphers = [&*resolver() as &dyn CryptoResolver, &DefaultResolver].map(|resolver| {
                let mut cipher = resolver.resolve_cipher(&CipherChoice::AESGCM).unwrap();
                cipher.set(&[7; 32]);
                cipher
            });
            let sealed = ciphers.each_ref().map(|cipher| {
                let mut sealed = vec![0; plain.len() + 16];
                assert_eq!(cipher.encrypt(1 << 40, b"with", &plain, &mut sealed), sealed.len());
                sealed
            });
            assert_eq!(sealed[0], sealed[1]);
            for cipher in ciphers {
                let mut opened = vec![0; plain.len()];
                let mut open = |number, sealed: &[u8]| {
                    cipher.decrypt(number, b"with", sealed, &mut opened).is_ok()
                };
                assert!(!open(1, &sealed[0]), "another number");
                assert!(open(1 << 40, &sealed[0]));
                assert_eq!(opened, plain);
            }
        }
        let keys = [&*resolver() as &dyn CryptoResolver, &DefaultResolver].map(|resolver| {
            let mut key = resolver.resolve_dh(&DHChoice::Curve25519).unwrap();
            key.set(&[9; 32]);
            key
        });
        assert_eq!(keys[0].pubkey(), keys[1].pubkey());
        let shared = keys.each_ref().map(|key| {
            let mut shared = [0; 32];
            key.dh(&[8; 32], &mut shared).unwrap();
            shared
        });
        assert_eq!(shared[0], shared[1]);
    }
}
