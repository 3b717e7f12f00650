import { EXECUTABLE } from "../harness/programs.ts";

interface TerminalSession {
  readonly exitCode: number;
  /** What the terminal shows, which includes what is typed unless the program turns that off. */
  readonly shown: string;
}

/** Runs raftkv at a terminal of its own, and types one of `answers` after each prompt that ends with ": ". */
export async function raftkvAtTerminal(
  args: readonly string[],
  answers: readonly string[],
  cwd: string,
  onShown: (shown: string) => void = () => {},
): Promise<TerminalSession> {
  const left = [...answers];
  const chunks: Uint8Array[] = [];
  const text = (): string => Buffer.concat(chunks).toString().replaceAll("\r\n", "\n");
  const closed = Promise.withResolvers<void>();
  const child = Bun.spawn([EXECUTABLE, ...args], {
    cwd,
    terminal: {
      data(terminal, chunk) {
        chunks.push(chunk);
        onShown(text());
        if (text().endsWith(": ")) terminal.write(left.shift() ?? "\u0003");
      },
      exit: () => closed.resolve(),
    },
  });
  const exitCode = await child.exited;
  // Only then all of the output has arrived.
  await closed.promise;
  return { exitCode, shown: text() };
}
