import { crc32 } from "node:zlib";
import { combineCrc32 } from "./crc-combine.ts";

const CRC_OF_ZERO = crc32(Uint8Array.of(0));
const CRC_TABLE = Int32Array.from({ length: 256 }, (_, byte) => crc32(Uint8Array.of(byte)) ^ CRC_OF_ZERO);

/** The CRC-32 of a window that moves over a sequence byte by byte. */
export class RollingCrc32 {
  /** For each byte value, the term to XOR out of the checksum when that byte leaves the window. */
  readonly #tableForByteLeavingWindow: Int32Array;
  #checksum: number;

  constructor(firstWindow: Uint8Array) {
    this.#checksum = crc32(firstWindow) | 0;
    this.#tableForByteLeavingWindow = CRC_TABLE.map((step) =>
      combineCrc32(step ^ CRC_OF_ZERO, 0, firstWindow.length),
    );
  }

  get checksum(): number {
    return this.#checksum >>> 0;
  }

  roll(leaving: number, entering: number): void {
    const step = CRC_TABLE[(this.#checksum ^ entering) & 0xff] as number;
    const extended = (this.#checksum >>> 8) ^ step ^ CRC_OF_ZERO;
    this.#checksum = extended ^ (this.#tableForByteLeavingWindow[leaving] as number);
  }
}
