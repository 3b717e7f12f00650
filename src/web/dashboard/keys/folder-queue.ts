/**
 * Limits how many folders load at once. A browser has six HTTP/1 connections to a server, and a large folder holds one
 * for seconds. The others must stay free for the watch, the status poll and the user's edits.
 */
const MAX_LOADING_FOLDERS = 3;

const waiting: (() => void)[] = [];
let loadingCount = 0;

/** Runs `load` as soon as fewer than `MAX_LOADING_FOLDERS` others run. Loads start in the order of the calls. */
export async function queueFolderLoad(load: () => Promise<void>): Promise<void> {
  if (loadingCount < MAX_LOADING_FOLDERS) loadingCount += 1;
  else await new Promise<void>((resolve) => waiting.push(resolve));
  try {
    await load();
  } finally {
    // The next load takes over this one's place, so the count stays the same.
    const startNext = waiting.shift();
    if (startNext === undefined) loadingCount -= 1;
    else startNext();
  }
}
