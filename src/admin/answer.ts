// Answers that are whole in memory. None is made of a string or of bytes: Node reads those through
// a byte stream, which detaches an ArrayBuffer, and that slows the whole process for good
// (docs/decisions/167-no-detached-buffers.md).

export const textType = "text/plain; charset=UTF-8";

/** `headers` stand beside its type and length. */
export function answer(
  text: string,
  type: string,
  status = 200,
  headers: Readonly<Record<string, string>> = {},
): Response {
  const bytes = Buffer.from(text);
  const body = new ReadableStream<Uint8Array>({
    start: (controller) => {
      controller.enqueue(bytes);
      controller.close();
    },
  });
  const own = { "content-type": type, "content-length": String(bytes.length) };
  return new Response(body, { status, headers: { ...headers, ...own } });
}

export function jsonAnswer(value: unknown): Response {
  return answer(JSON.stringify(value), "application/json");
}
