//! Translates the flags for tokens and passwords.

use super::translation::Translation;

const TOKEN_TTL_SECONDS: u64 = 300;
const BCRYPT_COST: u64 = 10;

pub(super) fn translate(to: &mut Translation) {
    // An empty value disables tokens, so it must not fall back to the default.
    let token = to.text("auth-token");
    to.set("auth.token", token, "auth-token");

    if let Some(seconds) = to.number::<u64>("auth-token-ttl") {
        let seconds = if seconds == 0 { TOKEN_TTL_SECONDS } else { seconds };
        to.set("auth.token-ttl", format_args!("{seconds}s"), "auth-token-ttl");
    }

    if let Some(mut cost) = to.number::<u64>("bcrypt-cost") {
        if !(4..=31).contains(&cost) {
            to.warn("bcrypt-cost", &format!("{cost} is not a valid cost; using {BCRYPT_COST}"));
            cost = BCRYPT_COST;
        }
        to.set("auth.bcrypt-cost", cost, "bcrypt-cost");
    }
}
