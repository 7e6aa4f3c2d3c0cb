//! The bytes that wait to be written to one connection.
//!
//! Small frames are copied into a contiguous buffer. A large frame that goes to many connections,
//! such as a list of a thousand members, is shared by their queues. When many peers register,
//! copies of it would take more memory than all other messages.
//!
//! Frames wait in two bands. Messages about liveness and membership overtake data. Otherwise a
//! neighbour that reads slowly would seem dead, because its pong waits behind megabytes. Within
//! each band, bytes leave in the order in which they were queued. An urgent frame waits for at most
//! one data frame, the one that is being written.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes};

use crate::net::codec::{Frame, SHARED};
use crate::net::secure::{MAX_RECORD, Sealer};
use crate::net::stream::WriteHalf;

/// Maximum number of buffers in one vectored write. It covers a shared member list between two
/// small frames, with room to spare.
const MAX_PIECES: usize = 8;
/// Bytes of memory that an empty band keeps.
const KEPT_CAPACITY: usize = 64 << 10;

/// Bytes that wait in one band.
#[derive(Debug, Default)]
struct Unsent {
    /// Finished buffers, oldest first. Bytes already sent are removed from the front.
    pieces: VecDeque<Bytes>,
    /// The buffer that collects small frames, sent after `pieces`.
    last: Vec<u8>,
    /// Number of bytes at the start of `last` that are written already.
    sent: usize,
    /// Number of bytes that wait, in `pieces` and `last` together.
    len: usize,
}

impl Unsent {
    fn push(&mut self, frame: &Frame<'_>) {
        self.push_bytes(frame.before);
        if frame.shared.len() < SHARED {
            self.push_bytes(&frame.shared);
        } else {
            self.complete_last();
            self.pieces.push_back(frame.shared.clone());
            self.len += frame.shared.len();
        }
        self.push_bytes(frame.after);
    }

    fn push_bytes(&mut self, bytes: &[u8]) {
        self.last.extend_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Moves the unsent bytes of `last` to `pieces`, so that a shared piece can follow them.
    fn complete_last(&mut self) {
        if self.last.len() > self.sent {
            let mut piece = Bytes::from(std::mem::take(&mut self.last));
            piece.advance(self.sent);
            self.pieces.push_back(piece);
        }
        self.last.clear();
        self.sent = 0;
    }

    fn compact(&mut self) {
        self.last.drain(..self.sent);
        self.sent = 0;
    }

    /// The first `most` waiting bytes, in pieces.
    fn first(&self, mut most: usize) -> impl Iterator<Item = &[u8]> {
        let last = self.last.get(self.sent..).unwrap_or_default();
        self.pieces.iter().map(|piece| &**piece).chain([last]).map_while(move |piece| {
            let part = piece.get(..most).unwrap_or(piece);
            most -= part.len();
            (!part.is_empty()).then_some(part)
        })
    }

    /// Removes `written` bytes from the front of the queue, after the socket has accepted them. The
    /// queue is the finished buffers in `pieces`, and then the buffer `last`, which is still being
    /// filled. An emptied buffer gives back its spare memory.
    fn advance(&mut self, mut written: usize) {
        self.len = self.len.saturating_sub(written);

        while let Some(first) = self.pieces.front_mut() {
            if written < first.len() {
                first.advance(written);
                return;
            }
            written -= first.len();
            self.pieces.pop_front();
        }
        if self.pieces.is_empty() {
            self.pieces.shrink_to(MAX_PIECES);
        }

        // The remaining bytes were written from `last`, whose written part `sent` measures.
        self.sent += written;
        if self.sent >= self.last.len() {
            self.last.clear();
            self.last.shrink_to(KEPT_CAPACITY);
            self.sent = 0;
        }
    }
}

/// The *band* that a frame waits in: one of the two parts of a send queue. Each band keeps its
/// order, but the urgent one overtakes the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// Overtakes data.
    Urgent,
    /// Waits behind earlier data.
    Data,
}

/// The bytes that wait for one connection.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    urgent: Unsent,
    data: Unsent,
    /// Bytes left of the data frame that is being written.
    frame_left: usize,
    /// The lengths of the data frames behind that one.
    lengths: VecDeque<usize>,
    /// Encrypts the bytes, if the link is encrypted.
    sealer: Option<Sealer>,
    /// The encrypted records that are being written. Together they are about as long as one may be.
    record: Vec<u8>,
    /// Number of their bytes that were sent.
    record_sent: usize,
}

impl SendQueue {
    /// A queue that encrypts its bytes.
    pub(crate) fn sealed(sealer: Sealer) -> Self {
        Self { sealer: Some(sealer), ..Self::default() }
    }

    /// Number of bytes that wait.
    pub(crate) fn len(&self) -> usize {
        self.urgent.len + self.data.len + self.record.len() - self.record_sent
    }

    /// Adds a frame. Copies a small shared part, and shares a large one.
    pub(crate) fn push(&mut self, frame: &Frame<'_>, priority: Priority) {
        match priority {
            Priority::Urgent => self.urgent.push(frame),
            Priority::Data => {
                self.data.push(frame);
                self.lengths.push_back(frame.len());
            }
        }
    }

    /// Adds a copy of these bytes, which are whole frames, to the urgent band.
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) {
        self.urgent.push_bytes(bytes);
    }

    /// Frees the memory of sent bytes while the connection is blocked.
    pub(crate) fn compact(&mut self) {
        self.urgent.compact();
        self.data.compact();
    }

    /// Writes until the queue is empty or the connection would block.
    ///
    /// # Errors
    ///
    /// The error of the system. It is [`io::ErrorKind::WouldBlock`] if the connection is blocked.
    pub(crate) fn write_to(&mut self, write: &WriteHalf) -> io::Result<()> {
        if self.sealer.is_some() { self.write_sealed(write) } else { self.write_plain(write) }
    }

    /// The band to write from, and how many of its bytes to write before the bands are checked
    /// again. None if nothing waits.
    fn next(&self) -> Option<(Priority, usize)> {
        if self.urgent.len == 0 {
            return (self.data.len > 0).then_some((Priority::Data, self.data.len));
        }

        // Finish a partly written data frame first, because frames cannot be interleaved.
        if self.frame_left > 0 {
            return Some((Priority::Data, self.frame_left));
        }
        Some((Priority::Urgent, self.urgent.len))
    }

    fn band(&self, priority: Priority) -> &Unsent {
        match priority {
            Priority::Urgent => &self.urgent,
            Priority::Data => &self.data,
        }
    }

    /// Encrypts and writes one record after another, until the queue is empty or the connection
    /// would block.
    fn write_sealed(&mut self, write: &WriteHalf) -> io::Result<()> {
        loop {
            while let Some(unsent) = self.record.get(self.record_sent..)
                && !unsent.is_empty()
            {
                self.record_sent += write.try_write(&[IoSlice::new(unsent)])?;
            }
            self.record.clear();
            self.record_sent = 0;

            // Both bands share a write, so that the receiver wakes up once for them.
            while self.record.len() < MAX_RECORD
                && let Some((priority, most)) = self.next()
            {
                self.seal_record(priority, most.min(MAX_RECORD - self.record.len()))?;
            }
            if self.record.is_empty() {
                self.record.shrink_to(KEPT_CAPACITY);
                return Ok(());
            }
        }
    }

    /// Encrypts the next `bytes` of a band as one record. This happens as late as possible. So many
    /// small frames share one record, and waiting pieces can be shared with other queues.
    fn seal_record(&mut self, priority: Priority, bytes: usize) -> io::Result<()> {
        let Some(sealer) = &mut self.sealer else { return Ok(()) };
        let band = if priority == Priority::Urgent { &self.urgent } else { &self.data };

        // The sealer takes one slice, so several pieces have to be copied together.
        let sealed = match band.first(bytes).next() {
            Some(piece) if piece.len() == bytes => sealer.seal(piece, &mut self.record),
            _ => sealer.seal(&band.first(bytes).collect::<Vec<_>>().concat(), &mut self.record),
        };
        sealed.map_err(io::Error::other)?;

        self.advance(priority, bytes);
        Ok(())
    }

    fn write_plain(&mut self, write: &WriteHalf) -> io::Result<()> {
        while let Some((priority, most)) = self.next() {
            // The data follows the urgent frames in one write, so that the receiver wakes up once.
            let data_bytes = if priority == Priority::Urgent { self.data.len } else { 0 };
            let pieces = self.band(priority).first(most).chain(self.data.first(data_bytes));
            let slices: Vec<IoSlice<'_>> = pieces.take(MAX_PIECES).map(IoSlice::new).collect();
            let written = write.try_write(&slices)?;

            self.advance(priority, written.min(most));
            self.advance(Priority::Data, written.saturating_sub(most));
        }
        Ok(())
    }

    /// Removes bytes from the front of a band, because they were written or encrypted.
    fn advance(&mut self, priority: Priority, written: usize) {
        match priority {
            Priority::Urgent => self.urgent.advance(written),
            Priority::Data => {
                self.data.advance(written);
                self.pass_data_frames(written);
            }
        }
    }

    /// Moves `frame_left` on by this many bytes. An urgent frame may be written only where a data
    /// frame ends.
    fn pass_data_frames(&mut self, mut written: usize) {
        while written > 0 {
            if self.frame_left == 0 {
                self.frame_left = self.lengths.pop_front().unwrap_or(written);
            }
            let of_frame = written.min(self.frame_left);
            self.frame_left -= of_frame;
            written -= of_frame;
        }

        if self.lengths.is_empty() {
            self.lengths.shrink_to(KEPT_CAPACITY / size_of::<usize>());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    /// The write half of a connection, and its other end.
    async fn pair() -> (WriteHalf, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (other, _) = listener.accept().await.unwrap();
        (crate::net::stream::Stream::try_from(stream).unwrap().write, other)
    }

    fn data(before: &[u8], shared: Bytes) -> Frame<'_> {
        Frame { before, shared, after: &[] }
    }

    #[test]
    fn small_frames_are_copied_into_one_buffer() {
        let mut queue = SendQueue::default();
        for _ in 0..1_000 {
            let shared = Bytes::from(vec![1; SHARED - 1]);
            queue.push(&Frame { before: &[0; 5], shared, after: &[2] }, Priority::Data);
        }
        assert!(queue.data.pieces.is_empty(), "a piece takes memory beside its bytes");
        assert_eq!((queue.len(), queue.data.last.len()), (1_000 * (SHARED + 5), queue.len()));
    }

    /// Frames of all kinds arrive as they were queued, even with a slow reader.
    #[tokio::test]
    async fn queued_frames_arrive_in_order() {
        let (write, mut other) = pair().await;
        let mut queue = SendQueue::default();
        let mut expected = Vec::new();
        for round in 0..200_u8 {
            let before = vec![round; 10 + usize::from(round)];
            let shared =
                if round % 3 == 0 { Bytes::from(vec![round; 150_000]) } else { Bytes::new() };
            let after: &[u8] = if round % 3 == 0 { &[1] } else { &[] };
            let frame = Frame { before: &before, shared, after };
            expected.extend([frame.before, &frame.shared, after].concat());
            queue.push(&frame, Priority::Data);
            assert_eq!(queue.len(), expected.len());
        }
        let all = expected.len();
        let reader = tokio::spawn(async move {
            let mut got = vec![0; all];
            other.read_exact(&mut got).await.unwrap();
            got
        });
        let mut blocked = 0;
        while let Err(error) = queue.write_to(&write) {
            assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
            blocked += 1;
            queue.compact();
            queue.push(&data(&[blocked], Bytes::new()), Priority::Data);
            expected.push(blocked);
            write.writable().await.unwrap();
        }
        assert!(blocked > 0, "10 MB fit into a socket");
        assert_eq!(queue.len(), 0);
        assert_eq!(reader.await.unwrap(), expected[..all]);
    }

    /// The numbers of the frames in the order of arrival. Each frame has 4 bytes of length, then
    /// its number again and again.
    fn numbers(mut bytes: &[u8]) -> Vec<u8> {
        let mut numbers = Vec::new();
        while let Some((header, rest)) = bytes.split_first_chunk() {
            let (frame, rest) = rest.split_at(u32::from_be_bytes(*header) as usize);
            assert!(frame.iter().all(|byte| *byte == frame[0]), "a frame was torn");
            numbers.push(frame[0]);
            bytes = rest;
        }
        numbers
    }

    /// Megabytes of data wait, and more comes, when a ping is queued.
    #[tokio::test]
    async fn a_priority_frame_waits_only_for_the_current_data_frame() {
        for shared in [false, true] {
            let (write, mut other) = pair().await;
            let mut queue = SendQueue::default();
            let push = |queue: &mut SendQueue, number: u8, length: usize, way| {
                let header = u32::try_from(length).unwrap().to_be_bytes();
                let body = Bytes::from(vec![number; length]);
                if shared {
                    queue.push(&data(&header, body), way);
                } else {
                    queue.push(&data(&[&header[..], &body].concat(), Bytes::new()), way);
                }
            };
            for number in 0..200 {
                push(&mut queue, number, 50_000 + usize::from(number), Priority::Data);
            }
            assert!(queue.write_to(&write).is_err(), "10 MB fit into a socket");
            let behind = queue.lengths.len();
            assert!(behind > 50 && queue.frame_left > 0, "it stands in the middle of a frame");
            push(&mut queue, 250, 9, Priority::Urgent);
            push(&mut queue, 201, 100, Priority::Data);
            push(&mut queue, 251, 9, Priority::Urgent);
            let reader = tokio::spawn(async move {
                let mut got = Vec::new();
                other.read_to_end(&mut got).await.unwrap();
                got
            });
            while queue.write_to(&write).is_err() {
                write.writable().await.unwrap();
            }
            drop(write);
            let got = numbers(&reader.await.unwrap());
            let position = got.iter().position(|number| *number == 250).unwrap();
            assert_eq!(position, 200 - behind, "right behind the frame that was being written");
            assert_eq!(got[position + 1], 251);
            let rest: Vec<u8> = got.into_iter().filter(|number| *number < 250).collect();
            assert_eq!(rest, (0..200).chain([201]).collect::<Vec<_>>());
        }
    }
}
