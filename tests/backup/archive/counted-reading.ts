import { expect } from "bun:test";
import type { ArchiveReadContext } from "../../../src/backup/archive/replay.ts";
import { ScratchFile } from "../../../src/backup/archive/scratch-file.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";

export interface CountedReading extends ArchiveReadContext, Disposable {
  /** How many states were restored, and how many of them are not closed. */
  readonly states: { restored: number; open: number };
  /** Returns the most states that were open at once. */
  mostOpen(): number;
}

/** Returns a reading whose scratch files are in memory. All must be closed when it is disposed of. */
export function countedReading(store: ObjectStore): CountedReading {
  const states = { restored: 0, open: 0 };
  let mostOpen = 0;
  const createScratch = async (): Promise<ScratchFile> => {
    let content = Buffer.alloc(0);
    states.restored += 1;
    states.open += 1;
    mostOpen = Math.max(mostOpen, states.open);
    return new ScratchFile("memory", {
      append: (bytes) => void (content = Buffer.concat([content, bytes])),
      readInto: (target, at, maxBytes, offset) => content.copy(target, at, offset, offset + maxBytes),
      sync: async () => {},
      rename: async () => {},
      close: async () => {
        content = Buffer.alloc(0);
        states.open -= 1;
      },
    });
  };
  return {
    store,
    scratchDirectory: "memory",
    createScratchFile: createScratch,
    states,
    mostOpen: () => mostOpen,
    [Symbol.dispose]: () => expect(states.open).toBe(0),
  };
}
