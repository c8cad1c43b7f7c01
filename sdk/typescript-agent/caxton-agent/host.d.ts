// The `host` interface of agent.wit. A function that fails throws an error whose `payload` is the error code.

declare module "bowline:agent/host@1.0.0" {
  export function send(draft: string): void;
  export function reply(draft: string): void;
  export function toolCall(request: string): string;
  export function timerSet(delayMs: bigint): bigint;
  export function timerCancel(id: bigint): void;
  export function store(key: string, value: Uint8Array): void;
  export function load(key: string): Uint8Array;
  export function remove(key: string): void;
  export function keys(prefix: string): string[];
  export function environment(name: string): string;
  export function log(level: number, line: string): void;
}
