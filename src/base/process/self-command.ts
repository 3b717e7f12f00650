/** Returns the command that runs this program again: the executable, or Bun with the source file. */
export function selfCommand(): readonly string[] {
  return Bun.isStandaloneExecutable ? [process.execPath] : [process.execPath, Bun.main];
}
