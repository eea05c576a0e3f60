//! The state machines' pseudo-random number generator: SplitMix64 (Steele, Lea and Flood, 2014),
//! seeded by the driver. Used for timer jitter and peer selection, never for secrets.

/// The increment between two successive states.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// A generator whose output depends only on its seed.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from `seed`.
    #[inline]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        let next = mix(self.0);
        self.0 = self.0.wrapping_add(STEP);
        next
    }

    /// Returns a number in `0..n`. `n` should not be 0.
    #[inline]
    pub fn below(&mut self, n: usize) -> usize {
        (self.next_u64() % n.max(1) as u64) as usize
    }

    /// Returns `wait` with up to 25% jitter in either direction.
    #[inline]
    pub fn spread(&mut self, wait: std::time::Duration) -> std::time::Duration {
        wait.mul_f64(0.75 + 0.5 * (self.next_u64() >> 11) as f64 / (1u64 << 53) as f64)
    }
}

/// The finaliser of `SplitMix64` (Steele, Lea and Flood, *Fast Splittable Pseudorandom Number
/// Generators*, 2014).
#[inline]
pub const fn mix(n: u64) -> u64 {
    let n = n.wrapping_add(STEP);
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}

/// The inverse of [`mix`].
#[inline]
pub const fn unmix(n: u64) -> u64 {
    let n = n ^ (n >> 31) ^ (n >> 62);
    let n = n.wrapping_mul(0x3196_42b2_d24d_8ec3);
    let n = n ^ (n >> 27) ^ (n >> 54);
    let n = n.wrapping_mul(0x96de_1b17_3f11_9089);
    let n = n ^ (n >> 30) ^ (n >> 60);
    n.wrapping_sub(STEP)
}
