/**
 * The layout of a bbolt file: B+ trees in pages of one size. Numbers are little-endian.
 *
 *   page            id u64 | flags u16 | count u16 | overflow u32 | `count` elements | their keys and values
 *   branch element  position u32 | key's length u32 | child page u64
 *   leaf element    flags u32 | position u32 | key's length u32 | value's length u32
 *   bucket          root page u64 | sequence u64 | the only leaf, if the root page is 0
 *   meta            magic u32 | version u32 | page size u32 | flags u32 | root bucket | freelist page u64 | pages u64 |
 *                   transaction u64 | checksum u64
 *
 * A page is followed by `overflow` continuation pages, which have no header. `position` is the offset from an element
 * to its key, and the value follows the key. Pages 0 and 1 are meta pages, and the one with the higher transaction id
 * is current. The values of the root bucket are buckets.
 */

export const MAGIC = 0xed0cdaed;
export const FILE_VERSION = 2;

export const PAGE_HEADER_BYTES = 16;
export const PAGE_ELEMENT_HEADER_BYTES = 16;
export const BUCKET_HEADER_BYTES = 16;
export const META_BYTES = 64;

/** The byte offsets of the fields in a page header. */
export const PAGE_HEADER_OFFSETS = { id: 0, flags: 8, count: 10, overflow: 12 } as const;
/** The byte offsets of the fields in a branch element and in a leaf element. */
export const BRANCH_ELEMENT_OFFSETS = { position: 0, keyLength: 4, child: 8 } as const;
export const LEAF_ELEMENT_OFFSETS = { flags: 0, position: 4, keyLength: 8, valueLength: 12 } as const;
/** The byte offsets of the fields in a meta page, counted from the end of the page header. */
export const META_OFFSETS = {
  magic: 0,
  version: 4,
  pageSize: 8,
  root: 16,
  freelist: 32,
  pages: 40,
  transaction: 48,
  checksum: 56,
} as const;

export const BRANCH_PAGE_FLAG = 0x01;
export const LEAF_PAGE_FLAG = 0x02;
export const META_PAGE_FLAG = 0x04;
export const FREELIST_PAGE_FLAG = 0x10;

/** The flag of a leaf element whose value is a bucket. */
export const BUCKET_LEAF_FLAG = 0x01;

/** Returns the checksum of a meta page: FNV-1a of all fields before the checksum field. */
export function metaChecksum(meta: Uint8Array): bigint {
  let hash = 0xcbf2_9ce4_8422_2325n;
  for (const byte of meta.subarray(0, META_OFFSETS.checksum)) {
    hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100_0000_01b3n);
  }
  return hash;
}
