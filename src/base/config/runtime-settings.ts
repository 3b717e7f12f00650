/** Settings of Bun's runtime. It reads them from the environment, and only when a process starts. A variable that the user has set wins. */

export type RuntimeSettings = Readonly<Record<string, string>>;

/**
 * Shrinks the address space that the runtime reserves: by default 4 GiB for object layouts and 1 GiB for JIT code. A
 * host with `vm.overcommit_memory=2` counts both as used memory. Neither needs to grow with the data.
 */
export const SMALL_ADDRESS_SPACE_SETTINGS: RuntimeSettings = {
  BUN_JSC_structureHeapSizeInKB: "131072",
  BUN_JSC_jitMemoryReservationSize: "67108864",
};

export const MEMBER_RUNTIME_SETTINGS: RuntimeSettings = {
  ...SMALL_ADDRESS_SPACE_SETTINGS,
  // Caps the bytes allocated between two garbage collections. The default grows with the heap, which includes the key
  // index.
  BUN_JSC_gcMaxHeapSize: "6291456",
  // The next four settings trigger a full garbage collection when the heap has grown by a fifth. With the defaults,
  // most of a busy member's memory is garbage. The allowed growth is (factor - 1) / ratio - factor. The first setting
  // is the factor, the next two set it on machines with more than 16 GB, and the last is the ratio.
  BUN_JSC_smallHeapGrowthFactor: "11",
  BUN_JSC_heapGrowthMaxIncrease: "10",
  BUN_JSC_heapGrowthSteepnessFactor: "0.0001",
  BUN_JSC_minEdenToOldGenerationRatio: "0.893",
  // The runtime runs no full garbage collection while the heap is below (1 - minEdenToOldGenerationRatio) times this
  // size, or 16 MB. That leaves space for a member's initial heap of 4 MB and up to 4 MiB of Raft log.
  BUN_JSC_largeHeapSize: "150000000",
  // Bun also collects every second, which would take a quarter of an idle member's CPU time.
  BUN_GC_TIMER_INTERVAL: "30000",
  // How often the allocator returns the free parts of its pages to the system. At the default of 100 ms, an idle member spends most of its CPU time on it.
  MIMALLOC_PURGE_HOLES_MIN_INTERVAL: "1000",
};
