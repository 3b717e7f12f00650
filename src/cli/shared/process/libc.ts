/** The functions of Linux's C library that commands call, because Bun has nothing like them. */
import { dlopen, ptr } from "bun:ffi";

const POINTER_BYTES = 8;

export type Libc = ReturnType<typeof openLibc>;

let loaded: { readonly libc: Libc | null; readonly error?: unknown } | undefined;

/** Returns the C library, or null on other systems and where C cannot be called. */
export function linuxLibc(): Libc | null {
  try {
    loaded ??= { libc: process.platform === "linux" ? openLibc() : null };
  } catch (error) {
    loaded = { libc: null, error };
  }
  return loaded.libc;
}

/** Returns whether this process is forbidden to create executable memory. If so, Bun can only interpret JavaScript. */
export function lacksJit(): boolean {
  return linuxLibc() === null && String(loaded?.error).includes("JIT");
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

function openLibc() {
  // musl's loader also accepts the name libc.so.6.
  return dlopen("libc.so.6", {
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
  }).symbols;
}
