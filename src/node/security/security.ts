// What stands between a node and strangers, built from its configuration: users, keys and rules with
// their files, the chain of each listener, and reloading. A reload either takes all of it or nothing:
// until every file was read and understood, what held goes on holding.

import { type Clock, type Logger, PlannedTask, type Random, toError } from "../../base/index.ts";
import {
  type AccessPort,
  AuthChain,
  type AuthMethod,
  allowAll,
  certificateMethod,
  type ExchangeMethod,
  everybody,
  type HttpAsk,
  HttpMethod,
  holdsSecretKeys,
  JwtMethod,
  type ListenerTerms,
  PasswordVerifier,
  passwordFileSlices,
  passwordMethod,
  type RightsSource,
  RuleAccess,
  ruleFileSlices,
  StoredRules,
  StoredUsers,
  SwappedUsers,
  scramMethod,
  type Users,
  verifierSettingsDefault,
  withoutCredentials,
} from "../../broker/index.ts";
import type { Alarm, MapShard } from "../../store/index.ts";
import type { Settings } from "../config/keys.ts";
import { algorithmsOf, chainOf } from "../config/security-rules.ts";
import { nodeErrors } from "../errors.ts";
import { CertificateWatch } from "./certificates.ts";
import { loadDecoyKey } from "./decoy-key.ts";
import { inSlices, readLines, readSecurityFile, warnWhenOpen } from "./files.ts";
import { request } from "./http.ts";
import type { TokenKeys } from "./keys.ts";

/** The other members of a cluster, which follow the same rows. */
export interface SecurityMembers {
  /** No change of rules that was acknowledged anywhere is unknown here. */
  readonly isValid: boolean;
  /** Resolves when those that are reached have applied what is committed, or were waited for. */
  usersChanged(): Promise<void>;
  /** Resolves when each has applied what is committed, or is not `isValid` until it has. */
  rulesChanged(): Promise<void>;
}

export type SecurityComponents = {
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly meta: MapShard;
  readonly members?: SecurityMembers | undefined;
  /** More enhanced authentication methods, for embedding programs. */
  readonly exchanges?: readonly ExchangeMethod[];
};

const decoyKeyBytes = 32;

/** @throws NODE_SECURITY_FILE_UNREADABLE, BROKER_USERS_INVALID, BROKER_RULES_INVALID. */
export async function openSecurity(
  settings: Settings,
  components: SecurityComponents,
): Promise<Security> {
  const security = new Security(settings, components);
  try {
    await security.open();
  } catch (error) {
    security.close();
    throw error;
  }
  return security;
}

export class Security {
  /** Users and rules in the store. */
  readonly users: StoredUsers;
  readonly rules: StoredRules;
  readonly certificates: CertificateWatch;
  readonly access: AccessPort;
  readonly rightsSource: RightsSource | undefined;
  readonly #settings: Settings;
  readonly #components: SecurityComponents;
  readonly #verifier: PasswordVerifier;
  readonly #fileUsers = new SwappedUsers(new Map());
  readonly #ruleAccess: RuleAccess | undefined;
  #tokenKeys: TokenKeys | undefined;
  #decoyKey: Buffer | undefined;
  #rulesAlarm: Alarm | undefined;
  /** Of the one in force. */
  #isRuleFileEmpty = true;
  #recheck: () => void = () => undefined;
  #refresh: () => void = () => undefined;
  /** The reload before: an older reading must not replace a newer one. It never rejects. */
  #lastReload: Promise<void> = Promise.resolve();

  constructor(settings: Settings, components: SecurityComponents) {
    const { clock, random, logger, meta, members } = components;
    const { sources, http } = settings.authorization;
    this.#settings = settings;
    this.#components = components;
    const { hashingMax } = settings.authentication;
    this.#verifier = new PasswordVerifier(
      { ...verifierSettingsDefault, hashingMax },
      clock,
      random,
    );
    // Not within the apply, and once for all changes of a turn.
    const recheck = new PlannedTask(clock, () => this.#recheck());
    this.users = new StoredUsers(
      meta,
      () => recheck.plan(),
      () => members?.usersChanged(),
    );
    this.rules = new StoredRules(meta);
    this.certificates = new CertificateWatch(clock, logger);
    const hasLoginRights = sources.includes("login");
    const lease = sources.includes("rules") ? members : undefined;
    this.#ruleAccess = sources.length > 0 ? new RuleAccess({ hasLoginRights, lease }) : undefined;
    this.access = this.#ruleAccess ?? allowAll;
    const { ttlMs, graceMs, requestsMax, refreshesMax } = http;
    this.rightsSource = sources.includes("http")
      ? { ask: askOf(http), settings: { ttlMs, graceMs, requestsMax, refreshesMax } }
      : undefined;
  }

  async open(): Promise<void> {
    const { authentication } = this.#settings;
    const { clock, logger } = this.#components;
    await this.users.load((error) =>
      logger.error("node.user_unreadable", { reason: toError(error).message }),
    );
    await this.rules.load({
      changed: () => {
        this.#rulesAlarm = undefined;
        this.#useRules();
      },
      kept: (error) => this.#keepRules(toError(error).message),
      doubted: ({ message }) => logger.warn("node.stored_rule_doubtful", { reason: message }),
    });
    if (this.#asks("jwt")) {
      const { openTokenKeys } = await import("./keys.ts");
      const onChange = (): void => this.#recheck();
      this.#tokenKeys = await openTokenKeys(authentication.jwt, { clock, logger, onChange });
    }
    (await this.#readFiles())();
    await this.#warnOfOpenFiles();
  }

  #keepRules(reason: string): void {
    const { clock, logger } = this.#components;
    logger.error("node.security_kept", { reason });
    this.#rulesAlarm = {
      name: "rules_refused",
      subject: "stored rules",
      severity: "critical",
      sinceMs: this.#rulesAlarm?.sinceMs ?? Math.floor(clock.wallUs() / 1000),
      message: `this node cannot read the latest (${reason}): it goes by the former ones`,
      help: "Store the rules anew at this node, before it stops: the next start would not come up.",
    };
  }

  alarms(): Alarm[] {
    const rules = this.#rulesAlarm === undefined ? [] : [this.#rulesAlarm];
    return [...rules, ...(this.#tokenKeys?.alarms?.() ?? [])];
  }

  /** Once the store takes writes, and before `termsOf`. */
  async loadDecoyKey(): Promise<void> {
    if (!this.#asks("password_file") && !this.#asks("users")) return;
    this.#decoyKey = await loadDecoyKey(this.#ownDecoyKey(), this.#components);
  }

  #ownDecoyKey(): Buffer {
    this.#decoyKey ??= this.#components.random.bytes(decoyKeyBytes);
    return this.#decoyKey;
  }

  /** Called when somebody may have lost the right to be connected. */
  onChange(recheck: () => void): void {
    this.#recheck = recheck;
  }

  /** Called at each reload that is taken: a service may have other rules by now. */
  onReload(refresh: () => void): void {
    this.#refresh = refresh;
  }

  /**
   * Reads every file again.
   * @throws the first fault, after logging it; then nothing has changed, but for certificates that are
   * good: each is taken by itself, with a reload or without one.
   */
  reload(): Promise<void> {
    const done = this.#lastReload.then(() => this.#reload());
    this.#lastReload = done.catch(() => undefined);
    return done;
  }

  async #reload(): Promise<void> {
    try {
      await this.certificates.look();
      this.certificates.demandGood();
      const useKeys = await this.#tokenKeys?.prepare?.();
      const useFiles = await this.#readFiles();
      useKeys?.();
      useFiles();
    } catch (error) {
      this.#components.logger.error("node.security_kept", { reason: toError(error).message });
      throw error;
    }
    this.#recheck();
    this.#refresh();
    await this.#warnOfOpenFiles();
    // Last: no withdrawal in a file waits for an issuer.
    await this.#tokenKeys?.fetch?.();
  }

  #useRules(): void {
    if (this.#settings.authorization.sources.includes("rules")) {
      this.#ruleAccess?.setRules("rules", this.rules.rules);
    }
  }

  /** Replaces the rules in the store; they hold from the next message on. */
  async replaceRules(text: string): Promise<void> {
    await this.rules.replace(text);
    if (!this.#settings.authorization.sources.includes("rules")) {
      const help = "they are stored, but hold here only with rules in authorization.sources";
      this.#components.logger.warn("node.rules_unused", { help });
    }
    await this.#components.members?.rulesChanged();
  }

  termsOf(name: string): ListenerTerms {
    const listener = this.#settings.listeners[name] as Settings["listeners"][string];
    const { connectionsMax, connectRate, messageRate, byteRateBytes } = listener;
    const limits = {
      connectionsMax,
      connectsPerS: connectRate,
      messagesPerS: messageRate,
      bytesPerS: byteRateBytes,
    };
    return { name, auth: this.#chain(chainOf(this.#settings, listener)), limits };
  }

  close(): void {
    this.#verifier.close();
    this.#tokenKeys?.close();
    this.certificates.close();
  }

  /** Reads all; the result puts it into force. */
  async #readFiles(): Promise<() => void> {
    const { authentication, authorization } = this.#settings;
    const users = this.#asks("password_file")
      ? await inSlices(passwordFileSlices(await readLines(authentication.passwordFile)))
      : undefined;
    const useRuleFile = authorization.sources.includes("rule_file")
      ? await this.#readRuleFile(authorization.ruleFile)
      : undefined;
    return () => {
      if (users !== undefined) this.#fileUsers.swap(users);
      useRuleFile?.();
      this.#useRules();
    };
  }

  /** Whoever writes it in place empties it first, and what no rule allows is dropped for good. */
  async #readRuleFile(path: string): Promise<() => void> {
    const text = await readLines(path);
    const isEmpty = text === "";
    if (isEmpty && !this.#isRuleFileEmpty) {
      const reason =
        "it is empty, as while it is being written; for no rules leave a comment in it";
      throw nodeErrors.securityFileUnreadable({ path, reason });
    }
    const rules = await inSlices(ruleFileSlices(text));
    return () => {
      this.#ruleAccess?.setRules("rule_file", rules);
      this.#isRuleFileEmpty = isEmpty;
    };
  }

  async #warnOfOpenFiles(): Promise<void> {
    const { authentication, authorization } = this.#settings;
    const { logger } = this.#components;
    const { jwksFile } = authentication.jwt;
    if (this.#asks("password_file")) {
      await warnWhenOpen(authentication.passwordFile, "secret", logger);
    }
    if (this.#asks("jwt") && jwksFile !== "") {
      const isSecret = await readSecurityFile(jwksFile)
        .then(holdsSecretKeys)
        .catch(() => false); // it has changed since it was taken: the next reload says how
      await warnWhenOpen(jwksFile, isSecret ? "secret" : "public", logger);
    }
    if (authorization.sources.includes("rule_file")) {
      await warnWhenOpen(authorization.ruleFile, "public", logger);
    }
  }

  #asks(method: string): boolean {
    const { listeners } = this.#settings;
    return Object.values(listeners).some((one) => chainOf(this.#settings, one).includes(method));
  }

  #chain(names: readonly string[]): AuthChain {
    if (names.length === 0) return new AuthChain([everybody]);
    const isAlone = names.length === 1;
    const tables = names.map((name) => this.#usersOf(name)).filter((users) => users !== undefined);
    const { random, exchanges = [] } = this.#components;
    // A name that nobody has goes as far as the last table, as it would with a password.
    const placeOf = (user: string) =>
      names.find((name) => this.#usersOf(name)?.find(user) !== undefined) ??
      names.findLast((name) => this.#usersOf(name) !== undefined);
    const scram =
      tables.length === 0
        ? []
        : [{ ...scramMethod(firstOf(tables), random, this.#ownDecoyKey()), placeOf }];
    return new AuthChain(
      names.map((name) => this.#method(name, isAlone)),
      [...scram, ...exchanges],
    );
  }

  #usersOf(name: string): Users | undefined {
    if (name === "password_file") return this.#fileUsers;
    return name === "users" ? this.users : undefined;
  }

  #method(name: string, isAlone: boolean): AuthMethod {
    const { authentication } = this.#settings;
    switch (name) {
      case "anonymous":
        return isAlone ? everybody : withoutCredentials;
      case "certificate":
        return certificateMethod(authentication.certificateUser);
      case "jwt":
        return this.#jwtMethod();
      case "http":
        return new HttpMethod(askOf(authentication.http), authentication.http.requestsMax);
      default:
        return passwordMethod(name, this.#usersOf(name) as Users, this.#verifier);
    }
  }

  #jwtMethod(): AuthMethod {
    const { jwt } = this.#settings.authentication;
    const { issuer, audience, userClaim, leewayMs } = jwt;
    const rules = {
      algorithms: algorithmsOf(jwt),
      issuer: issuer === "" ? undefined : issuer,
      audience: audience === "" ? undefined : audience,
      userClaim,
      leewayS: Math.round(leewayMs / 1000),
    };
    return new JwtMethod(rules, this.#components.clock, () => this.#tokenKeys?.current);
  }
}

function askOf({ url, timeoutMs, bearer }: Settings["authentication"]["http"]): HttpAsk {
  const secret = bearer === "" ? {} : { bearer };
  return (body) => request({ url, timeoutMs, body, ...secret });
}

function firstOf(tables: readonly Users[]): Users {
  return {
    find: (user) => {
      for (const table of tables) {
        const found = table.find(user);
        if (found !== undefined) return found;
      }
      return undefined;
    },
  };
}
