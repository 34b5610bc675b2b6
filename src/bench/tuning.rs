//! The parameters of the ring that a run can vary: their options, their columns and their labels.

use ringcached_ring::{Bound, Layout};
use ringcached_terminal::numbers::{counted, thousands};
use ringcached_terminal::output::Cell;
use ringcached_terminal::units;

/// A part of the layout that only some algorithms use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parameter {
    /// The points on the ring for each unit of weight.
    Vnodes,
    /// The size of the lookup table.
    Slots,
    /// How far a node may be filled above its fair share.
    Bound,
}

impl Parameter {
    pub(crate) const ALL: &[Self] = &[Self::Vnodes, Self::Slots, Self::Bound];

    /// The name of its column.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Vnodes => "vnodes",
            Self::Slots => "slots",
            Self::Bound => "bound",
        }
    }

    pub(crate) fn cell(self, layout: &Layout) -> Cell {
        match self {
            Self::Vnodes => Cell::number(u64::from(layout.vnodes), thousands),
            Self::Slots => Cell::number(u64::from(layout.slots()), thousands),
            Self::Bound => Cell::words(layout.bound.to_string()),
        }
    }

    /// The value in words, to follow an algorithm's name.
    pub(crate) fn label(self, layout: &Layout) -> String {
        match self {
            Self::Vnodes => counted(layout.vnodes as usize, "vnode"),
            Self::Slots => format!("2^{} slots", layout.slot_bits),
            Self::Bound => format!("bound {}", layout.bound),
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct TuningArgs {
    /// Virtual nodes per unit of weight, for ringcached and ketama-tuned
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    #[arg(default_values_t = [Layout::default().vnodes], help_heading = "Tuning")]
    vnodes: Vec<u32>,
    /// Table size, for ringcached and maglev: a power of two such as 2^18
    #[arg(long, value_name = "N,...", value_delimiter = ',', value_parser = units::slot_bits)]
    #[arg(default_value = "2^16", help_heading = "Tuning")]
    slots: Vec<u8>,
    /// How far ringcached may fill a node above its fair share, or `none`
    #[arg(long, value_name = "PERCENT,...", value_delimiter = ',', value_parser = units::bound)]
    #[arg(default_values_t = [Layout::default().bound], help_heading = "Tuning")]
    bound: Vec<Bound>,
}

impl TuningArgs {
    /// Every combination of the values of these parameters.
    pub(crate) fn layouts(&self, parameters: &[Parameter], seed: u64) -> Vec<Layout> {
        let mut layouts = vec![Layout { seed, ..Layout::default() }];
        for &parameter in parameters {
            layouts = layouts.into_iter().flat_map(|base| self.vary(parameter, base)).collect();
        }
        layouts
    }

    fn vary(&self, parameter: Parameter, base: Layout) -> Vec<Layout> {
        match parameter {
            Parameter::Vnodes => {
                self.vnodes.iter().map(|&vnodes| Layout { vnodes, ..base }).collect()
            }
            Parameter::Slots => {
                self.slots.iter().map(|&slot_bits| Layout { slot_bits, ..base }).collect()
            }
            Parameter::Bound => self.bound.iter().map(|&bound| Layout { bound, ..base }).collect(),
        }
    }
}
