// What this room knows of Aedes 1.2: the shapes of its packets and clients, as far as they are kept
// or looked at. Structural, so that Aedes itself stays an optional peer: nothing of it is imported.

/** A packet as Aedes hands it over. Fields that are not named here are kept only where it says so. */
export type AedesPacket = {
  cmd?: string;
  topic?: string;
  payload?: Uint8Array | string;
  qos?: 0 | 1 | 2;
  retain?: boolean;
  dup?: boolean;
  messageId?: number | undefined;
  /** The broker that took the message, and its count of messages: together the message's name. */
  brokerId?: string | undefined;
  brokerCounter?: number;
  clientId?: string;
  nl?: boolean;
  properties?: Readonly<Record<string, unknown>>;
  /** Milliseconds since 1970. */
  messageExpiry?: number;
  /** Of a packet that Aedes is about to send: it goes on with the next when this is called. */
  writeCallback?: (error?: Error) => void;
};

export type AedesClient = {
  readonly id: string;
  readonly brokerId?: string | undefined;
  /** The socket, where this is a connection and not only the name of a client. */
  readonly conn?: unknown;
  /** Of a connection. Aedes reads the queue in the turn in which this becomes true. */
  readonly connackSent?: boolean;
  /** Of a connection. With neither, Aedes writes nothing to it. */
  readonly connected?: boolean;
  readonly connecting?: boolean;
  /** Of a connection. */
  readonly broker?: { readonly id: string };
};

export type AedesSubscription = {
  topic: string;
  qos: 0 | 1 | 2;
  rh?: number | undefined;
  rap?: boolean | undefined;
  nl?: boolean | undefined;
  subscriptionIdentifier?: number | undefined;
};

/** A subscription of a client that may be away, as `subscriptionsByTopic` finds it. */
export type AedesMatch = {
  clientId: string;
  topic: string;
  qos: 0 | 1 | 2;
  rh?: number | undefined;
  rap?: boolean | undefined;
  nl?: boolean | undefined;
};

export type AuthorizePublish = (
  client: AedesClient | null,
  packet: AedesPacket,
  done: (error?: Error | null) => void,
) => void;

/** The Aedes that a persistence serves. */
export type AedesBroker = {
  id: string;
  readonly version?: string;
  counter?: number;
  /** QoS 2 publishes of a client that are not released; 0: any number. */
  maxInflightInbound?: number;
  authorizePublish?: AuthorizePublish;
  /** With a packet, its client and a callback; the types of Aedes leave the client out. */
  publish?(...values: unknown[]): void;
};
