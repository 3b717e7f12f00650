import { dlopen } from "bun:ffi";

const { symbols: libc } = dlopen("libc.so.6", {
  socket: { args: ["i32", "i32", "i32"], returns: "i32" },
  bind: { args: ["i32", "ptr", "u32"], returns: "i32" },
  read: { args: ["i32", "ptr", "u64"], returns: "i64" },
  close: { args: ["i32"], returns: "i32" },
});

const AF_UNIX = 1;
/** SOCK_DGRAM, SOCK_NONBLOCK and SOCK_CLOEXEC. */
const TYPE = 2 | 0x800 | 0x80000;

/** Stands for systemd. `name` is a path, or "@" and an abstract name. */
export function notifySocket(name: string): Disposable & { messages(): readonly string[] } {
  const descriptor = libc.socket(AF_UNIX, TYPE, 0);
  const address = Buffer.concat([Buffer.from([AF_UNIX, 0]), Buffer.from(name.replace(/^@/, "\0"))]);
  if (libc.bind(descriptor, address, address.length) !== 0) throw new Error(`cannot bind ${name}`);
  const messages: string[] = [];
  return {
    messages() {
      const bytes = Buffer.alloc(256);
      for (let length; (length = Number(libc.read(descriptor, bytes, bytes.length))) > 0;) {
        messages.push(bytes.toString("utf8", 0, length));
      }
      return messages;
    },
    [Symbol.dispose]: () => void libc.close(descriptor),
  };
}
