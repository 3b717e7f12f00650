/** Returns the time of each log line that contains the text. */
export function loggedTimesMs(log: string, text: string): readonly number[] {
  const lines = log.split("\n").filter((line) => line.includes(text));
  return lines.map((line) => Date.parse(/\d{4}-[\d-]+T[\d:.]+Z/.exec(line)?.[0] ?? ""));
}
