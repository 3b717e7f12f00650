/**
 * Escapes terminal control characters in text. It uses JSON's escape sequences, so escaped JSON still parses to the
 * same value.
 */

/** Matches control characters, line separators, and Unicode's bidirectional formatting characters. */
const UNPRINTABLE = /[\p{Cc}\u2028-\u202E\u2066-\u2069]/gu;

/** Escapes control characters, including newlines, so that the text prints as one line. It is idempotent. */
export function escapeUnprintable(text: string): string {
  return text.replaceAll(UNPRINTABLE, escapeCharacter);
}

/** Escapes like `escapeUnprintable`, but keeps newlines and tabs. */
export function escapeUnprintableKeepingLines(text: string): string {
  return text.replaceAll(UNPRINTABLE, (found) =>
    found === "\n" || found === "\t" ? found : escapeCharacter(found),
  );
}

function escapeCharacter(character: string): string {
  const quoted = JSON.stringify(character).slice(1, -1);
  return quoted === character ? `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}` : quoted;
}
