// The logger port. Lower floors say what happened as an event name and fields; `node` decides how
// it is printed. Event names are fixed and documented: `room.thing_happened`. No payloads, no
// secrets.

export type LogFields = Readonly<Record<string, unknown>>;

export interface Logger {
  debug(event: string, fields?: LogFields): void;
  info(event: string, fields?: LogFields): void;
  warn(event: string, fields?: LogFields): void;
  error(event: string, fields?: LogFields): void;
}

export const silentLogger: Logger = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
};

/** For the logger of a program, which is called in the midst of work: it may throw, or reject. */
export function guardLogger(logger: Logger): Logger {
  const said =
    (level: keyof Logger): Logger[keyof Logger] =>
    (event, fields) => {
      try {
        const result: unknown = logger[level](event, fields);
        if (result instanceof Promise) result.catch(() => undefined);
      } catch {
        // There is nobody else to tell.
      }
    };
  return { debug: said("debug"), info: said("info"), warn: said("warn"), error: said("error") };
}
