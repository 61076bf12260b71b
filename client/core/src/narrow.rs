//! Integer conversions whose bounds were checked before.

use core::fmt::Display;

/// Converts a number that is known to fit. A substitute value would put a wrong length on the wire or hang a request.
#[track_caller]
pub(crate) fn narrow<Wide: Copy + Display, Narrow: TryFrom<Wide>>(number: Wide) -> Narrow {
    let Ok(narrowed) = Narrow::try_from(number) else { unreachable!("{number} does not fit") };
    narrowed
}
