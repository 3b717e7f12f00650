/** Returns whether one of `names` occurs in the arguments before "--". */
export function hasOption(args: readonly string[], ...names: readonly string[]): boolean {
  const end = args.indexOf("--");
  return args.slice(0, end === -1 ? args.length : end).some((arg) => names.includes(arg));
}
