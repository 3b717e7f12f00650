/**
 * Environment variables that tune Bun's runtime. Bun reads them only at process start. Values that the user has set
 * take precedence.
 */
import { memoryLimitBytes } from "../process/cgroup.ts";

export type BunTuningVariables = Readonly<Record<string, string>>;

/**
 * By default, the runtime reserves 4 GiB of address space for the hidden classes of objects, and 1 GiB for JIT code. A
 * host with `vm.overcommit_memory=2` counts both as used memory. Much smaller reservations are enough, because storing
 * more data needs no more hidden classes or code.
 */
export const SMALL_ADDRESS_SPACE_TUNING: BunTuningVariables = {
  BUN_JSC_structureHeapSizeInKB: "131072",
  BUN_JSC_jitMemoryReservationSize: "67108864",
};

/** Below this memory limit, the allocator returns freed memory at once. That saves up to 8 MB under load, and costs page faults. */
const MIN_LIMIT_FOR_DELAYED_PURGES_BYTES = 96 * 1024 * 1024;

/** Returns the settings for a member. It reads the files of the cgroups, which other commands need not wait for. */
export function memberBunTuning(): BunTuningVariables {
  return {
    ...SMALL_ADDRESS_SPACE_TUNING,
    // How long the allocator keeps freed memory, in ms. With the default of 100, it returns much of what a garbage
    // collection has freed before it is used again, and new values pay a page fault for every 4 KiB. A delay of a
    // second saves more faults, but raises a member's peak by about 3 MB.
    MIMALLOC_PURGE_DELAY: memoryLimitBytes() < MIN_LIMIT_FOR_DELAYED_PURGES_BYTES ? "0" : "300",
    // Caps the bytes allocated between two garbage collections. The default grows with the heap, which includes the key
    // index.
    BUN_JSC_gcMaxHeapSize: "6291456",
    // Trigger a full garbage collection when the heap has grown by 20%. With the defaults, most of a busy member's memory
    // is garbage. The runtime computes the allowed growth like this:
    //
    //   factor = smallHeapGrowthFactor = 11
    //   ratio  = minEdenToOldGenerationRatio = 0.893
    //   growth = (factor - 1) / ratio - factor = 0.2
    //
    // On machines with more than 16 GB, `factor` comes from the two heapGrowth settings instead.
    BUN_JSC_smallHeapGrowthFactor: "11",
    BUN_JSC_heapGrowthMaxIncrease: "10",
    BUN_JSC_heapGrowthSteepnessFactor: "0.0001",
    BUN_JSC_minEdenToOldGenerationRatio: "0.893",
    // Avoid full garbage collections while the heap is below 16 MB. That leaves room for the 4 MB that a member uses at
    // startup, plus up to 4 MiB of Raft log. The runtime computes the threshold as
    // largeHeapSize * (1 - minEdenToOldGenerationRatio).
    BUN_JSC_largeHeapSize: "150000000",
    // By default, a timer triggers a garbage collection every second, which takes a quarter of an idle member's CPU time.
    BUN_GC_TIMER_INTERVAL: "30000",
    // How often the allocator returns the free parts of its pages to the system. At the default of 100 ms, an idle member spends most of its CPU time on it.
    MIMALLOC_PURGE_HOLES_MIN_INTERVAL: "1000",
  };
}
