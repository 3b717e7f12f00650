const POLYNOMIAL = 0xedb88320;

/** Returns the CRC-32 of two byte sequences in a row, from the CRC-32 of each and the length of the second. */
export function combineCrc32(first: number, second: number, secondBytes: number): number {
  // Appending n bytes multiplies the first remainder by x^(8n). Bit 31 stands for x^0.
  let [shifted, factor] = [first, 1 << 23];
  for (let rest = secondBytes; rest > 0; rest = Math.floor(rest / 2)) {
    if (rest % 2 === 1) shifted = product(shifted, factor);
    factor = product(factor, factor);
  }
  return (shifted ^ second) >>> 0;
}

function product(left: number, right: number): number {
  let [sum, term] = [0, right];
  for (let bit = 31; bit >= 0; bit--) {
    if ((left >>> bit) & 1) sum ^= term;
    term = term & 1 ? (term >>> 1) ^ POLYNOMIAL : term >>> 1;
  }
  return sum;
}
