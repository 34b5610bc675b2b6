//! Joins the packets that quinn sends one after the other, so that the kernel takes them in one call.
//!
//! With segmentation offload, a call costs both machines about the same whatever its length. quinn
//! hands over ten packets at most, although 45 of the usual size would fit.

use quinn::udp::{EcnCodepoint, Transmit};
use std::net::{IpAddr, SocketAddr};

/// The most bytes that Linux takes in one call.
pub(crate) const BURST_BYTES_MAX: usize = 65_507;

/// The packets that quinn may hand over at once. That many must fit into one call even if they are
/// jumbo frames.
pub(crate) const TRANSMIT_PACKETS_MAX: usize = 7;

/// Packets for one address, which have the same size except for the last.
#[derive(Debug, Default)]
pub(crate) struct Burst {
    /// None while there are no packets.
    header: Option<BurstHeader>,
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BurstHeader {
    destination: SocketAddr,
    src_ip: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
    packet_bytes: usize,
}

impl BurstHeader {
    fn of(transmit: &Transmit<'_>) -> Self {
        let &Transmit { destination, src_ip, ecn, segment_size, contents } = transmit;
        Self { destination, src_ip, ecn, packet_bytes: segment_size.unwrap_or(contents.len()) }
    }
}

impl Burst {
    /// Adds packets, if they can be sent in one call with those that are there. Only packets that
    /// others are likely to follow begin a burst, so that all else goes out without a copy or a delay.
    pub(crate) fn try_add(&mut self, transmit: &Transmit<'_>) -> bool {
        let new = BurstHeader::of(transmit);
        let bytes = transmit.contents.len();
        let fits = match self.header {
            None => is_full(transmit) && 2 * bytes <= BURST_BYTES_MAX,
            Some(header) => {
                let is_short_last = transmit.segment_size.is_none() && bytes < header.packet_bytes;
                let packet_bytes =
                    if is_short_last { header.packet_bytes } else { new.packet_bytes };
                header == BurstHeader { packet_bytes, ..new }
                    && self.bytes.len().is_multiple_of(packet_bytes)
                    && self.bytes.len() + bytes <= BURST_BYTES_MAX
            }
        };
        if fits {
            self.header.get_or_insert(new);
            self.bytes.reserve_exact(BURST_BYTES_MAX - self.bytes.len());
            self.bytes.extend_from_slice(transmit.contents);
        }
        fits
    }

    /// All packets as one transmit, if there are any.
    pub(crate) fn transmit(&self) -> Option<Transmit<'_>> {
        let BurstHeader { destination, src_ip, ecn, packet_bytes } = self.header?;
        let segment_size = Some(packet_bytes);
        Some(Transmit { destination, src_ip, ecn, segment_size, contents: &self.bytes })
    }

    pub(crate) fn clear(&mut self) {
        self.header = None;
        self.bytes.clear();
    }
}

/// Whether quinn has handed over as much as it may, and so probably has more.
pub(crate) fn is_full(transmit: &Transmit<'_>) -> bool {
    transmit.segment_size.is_some_and(|size| transmit.contents.len() == TRANSMIT_PACKETS_MAX * size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    /// This many bytes for a port, in packets of a size.
    fn packets(port: u16, bytes: usize, packet_bytes: usize) -> Transmit<'static> {
        static CONTENTS: [u8; BURST_BYTES_MAX] = [7; BURST_BYTES_MAX];
        Transmit {
            destination: (Ipv4Addr::LOCALHOST, port).into(),
            ecn: None,
            src_ip: None,
            contents: &CONTENTS[..bytes],
            segment_size: (bytes > packet_bytes).then_some(packet_bytes),
        }
    }

    fn begun() -> Burst {
        let mut burst = Burst::default();
        assert!(burst.try_add(&packets(1, 9800, 1400)));
        burst
    }

    #[test]
    fn only_a_full_transmit_of_small_packets_begins_a_burst() {
        for (bytes, packet_bytes) in [(100, 1400), (9799, 1400), (7 * 8952, 8952)] {
            assert!(!Burst::default().try_add(&packets(1, bytes, packet_bytes)), "{bytes}");
        }
    }

    #[test]
    fn a_burst_takes_as_much_as_one_call() {
        let mut burst = begun();
        while burst.try_add(&packets(1, 9800, 1400)) {}
        let all = burst.transmit().unwrap();
        assert_eq!((all.contents.len(), all.segment_size), (6 * 9800, Some(1400)));
    }

    #[test]
    fn packets_keep_their_bounds_and_their_address() {
        for other in [packets(2, 9800, 1400), packets(1, 2400, 1200), packets(1, 1401, 1401)] {
            assert!(!begun().try_add(&other), "{:?}", BurstHeader::of(&other));
        }
        for short in [packets(1, 100, 1400), packets(1, 1500, 1400)] {
            let mut burst = begun();
            assert!(burst.try_add(&short));
            assert!(!burst.try_add(&packets(1, 1400, 1400)), "only the last one may be short");
        }
    }
}
