const POLYNOMIAL = 0xedb88320 | 0;

/**
 * Element n is the factor by which `combineCrc32` multiplies a CRC to account for 2^n appended bytes. It equals
 * x^(8 * 2^n) modulo the CRC polynomial. The table is extended on demand.
 *
 * CRC-32 stores polynomials in reversed bit order: x^0 is bit 31, so x^8 is `1 << 23`.
 */
const crcShiftFactors: number[] = [1 << 23];

/** Returns the CRC-32 of two concatenated byte sequences, given the CRC-32 of each and the length of the second. */
export function combineCrc32(first: number, second: number, secondBytes: number): number {
  // Appending n bytes multiplies the checksum `first` by x^(8n), modulo the CRC polynomial.
  let shifted = first | 0;
  for (let rest = secondBytes, bit = 0; rest > 0; rest = Math.floor(rest / 2), bit++) {
    const factor = crcShiftFactors[bit] as number;
    if (rest % 2 === 1) shifted = multiplyPolynomials(shifted, factor);
    if (bit + 1 === crcShiftFactors.length) crcShiftFactors.push(multiplyPolynomials(factor, factor));
  }
  return (shifted ^ second) >>> 0;
}

/** Multiplies two polynomials modulo the CRC polynomial. Uses masks, because branches on checksum bits are unpredictable. */
function multiplyPolynomials(left: number, right: number): number {
  let sum = 0;
  let term = right;
  for (let rest = left; rest !== 0; rest <<= 1) {
    sum ^= term & (rest >> 31);
    term = (term >>> 1) ^ (POLYNOMIAL & -(term & 1));
  }
  return sum;
}
