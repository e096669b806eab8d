// What this room knows of Aedes 2.2 and 1.2: the shapes of its packets and clients, as far as they are
// kept or looked at. Structural, so that Aedes itself stays an optional peer: nothing of it is
// imported.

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
  readonly conn?: { readonly destroyed?: boolean };
  /** Of a connection. Aedes reads the queue in the turn in which this becomes true. */
  readonly connackSent?: boolean;
  /** Of a connection. With neither, Aedes writes nothing to it. */
  readonly connected?: boolean;
  readonly connecting?: boolean;
  /** Of a connection. */
  readonly broker?: { readonly id: string };
  /** Of a connection: from the beginning of its end. */
  readonly closed?: boolean;
  /** Of a connection: its session ends with it. */
  readonly clean?: boolean;
  /** Of a connection: 3, 4 or 5. */
  readonly version?: number | null;
  /** Of a connection of Aedes 2: the flag of its CONNECT. */
  readonly _cleanStart?: boolean;
  /** Of a connection; under Aedes 2 it counts only for a clean one. */
  readonly _inboundInflight?: InboundWindow | Set<number>;
  /** Of a connection of Aedes 2: closes it, behind a DISCONNECT at MQTT 5. */
  disconnect?(options: { readonly reasonCode: number }): void;
};

/** Publishes at QoS 2 that are not released, by message id. */
export type InboundWindow = Map<number, { stored: boolean }>;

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

export type AuthorizeForward = (client: AedesClient, packet: AedesPacket) => unknown;

/** The Aedes that a persistence serves. */
export type AedesBroker = {
  id: string;
  readonly version?: string;
  counter?: number;
  /** Those that are connected, by id. */
  readonly clients?: Readonly<Record<string, AedesClient | undefined>>;
  /** QoS 2 publishes of a client that are not released; 0: any number. */
  maxInflightInbound?: number;
  /** Takes its place for clients of MQTT 5, unless it is 0. */
  receiveMaximum?: number;
  /** Of Aedes 2: by client, for sessions that outlive their connections. */
  readonly _inboundWindows?: Map<string, InboundWindow>;
  authorizePublish?: AuthorizePublish;
  authorizeForward?: AuthorizeForward;
  /** With a packet, its client and a callback; the types of Aedes leave the client out. */
  publish?(...values: unknown[]): void;
};
