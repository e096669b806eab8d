// Settings of the admin room, plain data.

/** What a client may publish: so much may the key of a user. */
export type PublishLimits = {
  readonly maxPacketSizeBytes: number;
  readonly topicLevelsMax: number;
  readonly userPropertiesMax: number;
  readonly refuseControlCharacters: boolean;
  readonly maximumQos: number;
  readonly retainAvailable: boolean;
};

export type AdminSettings = {
  readonly host: string;
  readonly port: number;
  /** Host names, beside addresses and localhost, by which this node may be asked. Lower case. */
  readonly hosts: readonly string[];
  /** `/metrics` without a key. */
  readonly openMetrics: boolean;
  readonly bodyBytesMax: number;
  /** Beyond: refused with 429. Each may hold a body. */
  readonly requestsMax: number;
  readonly auditBytesMax: number;
  readonly publishLimits: PublishLimits;
};
