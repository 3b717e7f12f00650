/** With the types of the DOM, bun-types leaves out this method of Bun's streams. */
interface ReadableStream {
  text(): Promise<string>;
}
