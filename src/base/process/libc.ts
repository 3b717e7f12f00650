/** The functions of the C library that RaftKV calls, because Bun has nothing like them. Only this module opens it. */
import { dlopen, ptr, type FFIFunction, type Library } from "bun:ffi";

const POINTER_BYTES = 8;

/** "libc.so.6" is glibc's file name, but musl's dynamic loader accepts it too. */
const LIBRARY_NAME = process.platform === "darwin" ? "libSystem.B.dylib" : "libc.so.6";

/**
 * The functions, in groups that are each loaded at their first use. So a command does not pay for the functions of a
 * member, and a missing function disables only its own group.
 */
const GROUPS = {
  process: {
    socket: { args: ["i32", "i32", "i32"], returns: "i32" },
    sendto: { args: ["i32", "ptr", "u64", "i32", "ptr", "u32"], returns: "i64" },
    close: { args: ["i32"], returns: "i32" },
    fcntl: { args: ["i32", "i32", "i32"], returns: "i32" },
    prctl: { args: ["i32", "u64", "u64", "u64", "u64"], returns: "i32" },
    getrlimit: { args: ["i32", "ptr"], returns: "i32" },
    setrlimit: { args: ["i32", "ptr"], returns: "i32" },
    sigaction: { args: ["i32", "ptr", "ptr"], returns: "i32" },
    execve: { args: ["ptr", "ptr", "ptr"], returns: "i32" },
    waitpid: { args: ["i32", "ptr", "i32"], returns: "i32" },
    posix_spawnp: { args: ["ptr", "ptr", "ptr", "ptr", "ptr", "ptr"], returns: "i32" },
    posix_spawnattr_init: { args: ["ptr"], returns: "i32" },
    posix_spawnattr_setflags: { args: ["ptr", "i16"], returns: "i32" },
    posix_spawnattr_setsigdefault: { args: ["ptr", "ptr"], returns: "i32" },
    posix_spawn_file_actions_init: { args: ["ptr"], returns: "i32" },
    posix_spawn_file_actions_adddup2: { args: ["ptr", "i32", "i32"], returns: "i32" },
    posix_spawn_file_actions_destroy: { args: ["ptr"], returns: "i32" },
  },
  poll: { poll: { args: ["ptr", "u64", "i32"], returns: "i32" } },
  socketOptions: { setsockopt: { args: ["i32", "i32", "i32", "ptr", "u32"], returns: "i32" } },
  hugePages: { madvise: { args: ["ptr", "usize", "i32"], returns: "i32" } },
  pageCache: {
    // musl has preadv2 from 1.2.5 on. A result has less than 2 GiB, and a 64-bit one would be allocated as a bigint.
    preadv2: { args: ["i32", "ptr", "i32", "i64", "i32"], returns: "i32" },
    posix_fadvise: { args: ["i32", "i64", "i64", "i32"], returns: "i32" },
    __errno_location: { args: [], returns: "ptr" },
  },
  driveCache: { fcntl: { args: ["i32", "i32"], returns: "i32" } },
} as const satisfies Record<string, Record<string, FFIFunction>>;

type Group = keyof typeof GROUPS;

export type Libc<G extends Group = "process"> = Library<(typeof GROUPS)[G]>["symbols"];

/** The groups that are used on macOS. The callers of the other groups pass Linux's constants and structures. */
const MACOS_GROUPS: ReadonlySet<Group> = new Set(["poll", "driveCache"]);

const loaded = new Map<Group, { readonly functions: unknown; readonly error?: unknown }>();

/** Returns a group of functions, or null if this system lacks one of them or this process cannot call C. */
export function loadLibc<G extends Group>(group: G): Libc<G> | null {
  if (process.platform !== "linux" && !MACOS_GROUPS.has(group)) return null;
  try {
    if (!loaded.has(group)) loaded.set(group, { functions: dlopen(LIBRARY_NAME, GROUPS[group]).symbols });
  } catch (error) {
    loaded.set(group, { functions: null, error });
  }
  return loaded.get(group)?.functions as Libc<G> | null;
}

/** Returns a group of functions that the caller cannot do without. Throws if they cannot be loaded. */
export function requireLibc<G extends Group>(group: G): Libc<G> {
  const functions = loadLibc(group);
  if (functions === null) throw loaded.get(group)?.error;
  return functions;
}

/** Returns whether this process is forbidden to create executable memory. If so, Bun can only interpret JavaScript. */
export function lacksJit(): boolean {
  return loadLibc("process") === null && String(loaded.get("process")?.error).includes("JIT");
}

/** Returns a `char *[]` that ends with a null pointer. One buffer has the pointers and the texts, so they live equally long. */
export function cStringArray(texts: readonly Uint8Array[]): Buffer {
  let offset = POINTER_BYTES * (texts.length + 1);
  const array = Buffer.alloc(texts.reduce((bytes, text) => bytes + text.length + 1, offset));
  // Asking for the ArrayBuffer moves a small buffer to its final address.
  const address = BigInt(ptr(array.buffer));
  for (const [at, text] of texts.entries()) {
    array.writeBigUInt64LE(address + BigInt(offset), POINTER_BYTES * at);
    array.set(text, offset);
    offset += text.length + 1;
  }
  return array;
}
