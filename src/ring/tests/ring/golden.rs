//! Placement must never change: a different ring for the same nodes would empty the cache of every
//! user. A change that alters a line here breaks all running clusters.

use crate::clusters::{patterned, ring};
use ringcached_ring::{Bound, Layout, NodeId, ZoneId};

#[test]
fn placement_never_changes() {
    let layout = Layout::default();
    let cases = [
        (layout, 1, [0; 3], [1; 3], 0xd590_3ac2_f75f_b7ce),
        (layout, 3, [0; 3], [1; 3], 0xacaa_5fa4_7987_759b),
        (Layout { copies: 3, ..layout }, 10, [0; 3], [1; 3], 0x6241_8278_3969_d91b),
        (Layout { copies: 3, ..layout }, 10, [0, 1, 2], [1; 3], 0x79a3_e838_86f3_7381),
        (Layout { copies: 4, ..layout }, 30, [0, 0, 1], [1, 2, 4], 0x76ec_2d9c_de74_4f7c),
        (
            Layout { copies: 3, seed: 0x0123_4567_89ab_cdef, ..layout },
            100,
            [0, 1, 2],
            [1; 3],
            0x84f7_56b7_96b0_7d79,
        ),
        (
            Layout { bound: Bound::Unlimited, copies: 3, ..layout },
            100,
            [0; 3],
            [1; 3],
            0x7723_4065_8fd2_a96a,
        ),
        (
            Layout { bound: Bound::Permille(10), vnodes: 64, ..layout },
            20,
            [7, 7, 8],
            [3; 3],
            0x3651_722f_9f2c_27a9,
        ),
        (Layout { slot_bits: 18, copies: 3, ..layout }, 300, [0; 3], [1; 3], 0xc96f_de4e_a04e_a8d4),
        // One zone belongs to every slot, so levelling takes chains of replacements.
        (Layout { vnodes: 64, ..layout }, 30, [0, 1, 2], [2, 1, 1], 0xf295_5d32_2554_a8db),
        (Layout { copies: 1, ..layout }, 10, [0; 3], [1, 2, 4], 0xcf0a_a32f_d4ff_c89b),
        (
            Layout { bound: Bound::Permille(0), ..layout },
            10,
            [0, 1, 2],
            [1; 3],
            0x58c0_184f_069b_2e7b,
        ),
        // More nodes than slots.
        (Layout { slot_bits: 8, ..layout }, 300, [0; 3], [1; 3], 0x7c2f_fd1d_1689_fb3e),
    ];
    let found = cases.map(|(layout, nodes, zones, weights, _)| {
        ring(&layout, &patterned(nodes, &zones, &weights)).fingerprint()
    });
    let golden = cases.map(|case| case.4);
    assert_eq!(found, golden, "{found:#018x?}");
}

#[test]
fn ids_derived_from_names_never_change() {
    assert_eq!(NodeId::from_name("cache-0"), NodeId(5_422_796_773_823_271_640));
    assert_eq!(ZoneId::from_name("eu-1a"), ZoneId(14_713_306_784_107_631_612));
}

#[test]
fn the_slots_of_keys_never_change() {
    let ring = ring(&Layout { seed: 7, ..Layout::default() }, &patterned(1, &[0], &[1]));
    let slots = [1, 7, 16, 100, 200, 250].map(|bytes| ring.slot(ring.hash(&vec![b'k'; bytes])));
    assert_eq!(slots, [11_928, 25_092, 31_379, 63_910, 62_864, 37_087]);
}
