//! Bounds that a simulation may lower: sizes of lists, batches and windows (docs/testing.md).
//!
//! A small network never reaches the usual bounds, so the code behind them would never run. A
//! random run therefore draws its own, often tiny ones, as the simulator of FoundationDB does. No
//! promise may depend on their values.
//!
//! The usual value stays a constant beside the code that uses it. Only a build with the feature
//! `planted` can draw another one, and it holds for the calling thread. In any other build these
//! functions are plain comparisons.

macro_rules! bounds {
    ($($name:ident, $least:literal, $words:literal;)*) => {
        /// A bound that changes costs, and no meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Bound {
            $(#[doc = $words] $name,)*
        }

        #[cfg(feature = "planted")]
        impl Bound {
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The least value with which the code can work.
            pub const fn least(self) -> usize {
                match self {
                    $(Self::$name => $least,)*
                }
            }

            /// Its name in the tally of a simulation.
            pub const fn words(self) -> &'static str {
                match self {
                    $(Self::$name => concat!("bound: ", $words),)*
                }
            }
        }
    };
}

bounds! {
    Writers, 2, "writers that a write names";
    ShortMetadata, 40, "bytes of short metadata";
    MetadataFloor, 80, "bytes of the floor of metadata";
    MetadataWrites, 2, "writes in long metadata";
    AnchorEntries, 4, "entries of all anchors";
    Siblings, 2, "siblings that a client may leave";
    Replaced, 1, "versions that one write replaces by name";
    WriteLog, 1, "writes in the log";
    SnapshotWrites, 1, "missing writes from which a snapshot is sent";
    Repaired, 1, "writes of one repair";
    Applied, 1, "writes that one turn applies";
    CausalBuffer, 1, "writes that wait for their past";
    Step, 1, "keys of one step of a snapshot";
    Sealed, 1, "runs that one seal ends";
    Offered, 1, "messages of one offer";
    Announced, 1, "messages of one announcement";
    Requested, 1, "messages of one request";
    Answered, 1, "messages that answer one request";
    Unverified, 1, "messages that wait for the record of their origin";
    Batch, 2, "messages of one batch";
    PushWindow, 64, "bytes that are pushed without a receipt";
    OfferWindow, 64, "bytes under way at which offers pause";
    FewChanges, 1, "changes of members that are handled one by one";
    SmallNetwork, 2, "members of a network in which all report a death";
    Referrals, 1, "peers that a full one names";
    RecordsOfFrame, 1, "records in one frame of a seed";
    Polled, 1, "members that are asked at a time for the writes of a lost holder";
    WaitingBytes, 1_024, "bytes of the deliveries that wait";
    Names, 2, "names that a seed remembers";
    FormerNames, 256, "bytes of the last holders of further names";
    Asked, 1, "members that a starting replica asks at a time";
}

impl Bound {
    /// The value in force. It is `usual`, the product's constant, unless a simulation has drawn a
    /// lower one.
    #[inline]
    pub(crate) fn of(self, usual: usize) -> usize {
        #[cfg(feature = "planted")]
        return drawn::value(self).min(usual);
        #[cfg(not(feature = "planted"))]
        usual
    }

    /// The value in force, for code that cuts or splits `count` things by it. Notes whether they
    /// are more than that.
    #[inline]
    pub(crate) fn applied_to(self, count: usize, usual: usize) -> usize {
        self.note(count > self.of(usual));
        self.of(usual)
    }

    /// Whether `count` is at the bound or above it.
    #[inline]
    pub(crate) fn is_reached(self, count: usize, usual: usize) -> bool {
        self.note(count >= self.of(usual))
    }

    /// Whether `count` is above the bound.
    #[inline]
    pub(crate) fn is_exceeded(self, count: usize, usual: usize) -> bool {
        self.note(count > self.of(usual))
    }

    /// Notes that the bound has had an effect, if `is_reached`, and returns `is_reached`. A
    /// simulation counts in its tally which bounds its runs have reached.
    #[inline]
    pub(crate) fn note(self, is_reached: bool) -> bool {
        #[cfg(feature = "planted")]
        if is_reached {
            drawn::mark_reached(self);
        }
        is_reached
    }
}

#[cfg(feature = "planted")]
pub use drawn::Drawn;

#[cfg(feature = "planted")]
mod drawn {
    use std::cell::Cell;
    use std::marker::PhantomData;

    use super::Bound;

    const COUNT: usize = Bound::ALL.len();

    thread_local! {
        /// The drawn value of each bound. `usize::MAX` leaves the usual value in force.
        static VALUES: [Cell<usize>; COUNT] = const { [const { Cell::new(usize::MAX) }; COUNT] };
        /// Whether each bound has had an effect since the last draw.
        static REACHED: [Cell<bool>; COUNT] = const { [const { Cell::new(false) }; COUNT] };
    }

    pub(super) fn value(bound: Bound) -> usize {
        VALUES.with(|values| values[bound as usize].get())
    }

    pub(super) fn mark_reached(bound: Bound) {
        REACHED.with(|reached| reached[bound as usize].set(true));
    }

    /// The bounds of one simulated run. They hold for this thread until the value is dropped.
    #[derive(Debug)]
    pub struct Drawn(PhantomData<*const ()>);

    impl Drawn {
        /// Sets each bound for which `draw` gives a value.
        pub fn new(mut draw: impl FnMut(Bound) -> Option<usize>) -> Self {
            for bound in Bound::ALL.iter().copied() {
                let value = draw(bound).map_or(usize::MAX, |value| value.max(bound.least()));
                VALUES.with(|values| values[bound as usize].set(value));
                REACHED.with(|reached| reached[bound as usize].set(false));
            }
            Self(PhantomData)
        }
    }

    impl Drop for Drawn {
        fn drop(&mut self) {
            VALUES.with(|values| {
                for value in values {
                    value.set(usize::MAX);
                }
            });
        }
    }

    impl Bound {
        /// Whether this bound has had an effect on this thread since the last draw.
        pub fn was_reached(self) -> bool {
            REACHED.with(|reached| reached[self as usize].get())
        }
    }
}
