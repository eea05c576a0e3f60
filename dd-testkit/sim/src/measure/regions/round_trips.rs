//! Latencies between the regions of a real cloud provider.

use std::time::Duration;

/// Round-trip times in milliseconds from each region to the regions listed before it. These are the
/// medians for the 30 days up to 2 July 2026, from Microsoft's "Azure network round-trip latency
/// statistics" (<https://learn.microsoft.com/azure/networking/azure-network-latency>).
#[rustfmt::skip]
const ROUND_TRIPS: [(&str, &[u64]); 19] = [
    ("east-us", &[]),
    ("west-europe", &[87]),
    ("southeast-asia", &[237, 171]),
    ("west-us", &[74, 153, 174]),
    ("japan-east", &[171, 232, 72, 108]),
    ("brazil-south", &[120, 187, 338, 172, 265]),
    ("australia-east", &[203, 265, 96, 147, 105, 298]),
    ("central-india", &[202, 138, 59, 223, 127, 306, 151]),
    ("uk-south", &[79, 12, 167, 140, 229, 181, 260, 134]),
    ("south-africa-north", &[220, 166, 180, 273, 248, 321, 269, 135, 163]),
    ("uae-north", &[183, 112, 80, 248, 148, 281, 168, 32, 119, 107]),
    ("canada-central", &[19, 91, 221, 62, 157, 132, 199, 201, 81, 230, 175]),
    ("korea-central", &[193, 241, 65, 131, 31, 285, 127, 120, 239, 240, 138, 180]),
    ("sweden-central", &[98, 26, 189, 157, 251, 200, 279, 159, 30, 188, 143, 106, 259]),
    ("france-central", &[89, 13, 160, 142, 228, 190, 255, 135, 10, 158, 114, 89, 238, 40]),
    ("germany-west-central", &[95, 11, 167, 149, 235, 197, 265, 141, 17, 165, 119, 99, 246, 29, 12]),
    ("mexico-central", &[53, 132, 216, 52, 145, 156, 179, 263, 127, 259, 210, 69, 167, 146, 128, 141]),
    ("poland-central", &[101, 23, 183, 164, 248, 203, 276, 147, 30, 185, 114, 108, 255, 26, 31, 23, 148]),
    ("east-asia", &[211, 200, 34, 148, 49, 314, 118, 87, 197, 210, 107, 197, 39, 218, 191, 196, 189, 203]),
];

/// Number of available regions.
pub const REGIONS: usize = ROUND_TRIPS.len();

/// Returns the name of the region with this index.
pub(super) fn name(region: usize) -> &'static str {
    ROUND_TRIPS[region].0
}

/// Returns the one-way delay between two different regions.
pub(super) fn one_way(a: usize, b: usize) -> Duration {
    Duration::from_millis(ROUND_TRIPS[a.max(b)].1[a.min(b)]) / 2
}
