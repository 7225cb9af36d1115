// Makes the ULIDs that the API takes as idempotency keys.

const DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/** Returns the time in 10 digits, followed by 16 random ones. */
export function newUlid(): string {
  const time = Array.from(Date.now().toString(32).padStart(10, "0"), (digit) => parseInt(digit, 32));
  const random = crypto.getRandomValues(new Uint8Array(16));
  return [...time, ...random].map((value) => DIGITS.charAt(value % 32)).join("");
}
