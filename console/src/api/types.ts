// The types of the API's routes, derived from those that `cargo xtask console --types` generates from its OpenAPI documents.
//
// A route is named without `/api/v1/`; those of approvals begin with `approvals/`. Any other path begins with `/`.

import type * as approvals from "./generated/approvals";
import type * as node from "./generated/node";

export type Schema = node.components["schemas"];
export type ApprovalSchema = approvals.components["schemas"];
export type Stream = Schema["Stream"];

type Routes = { [P in keyof node.paths as P extends `/api/v1/${infer Rest}` ? Rest : P]: node.paths[P] } & {
  [P in keyof approvals.paths as P extends `/api/v1/${infer Rest}` ? `approvals/${Rest}` : `/approvals${P}`]: approvals.paths[P];
};

export type AnyRoute = keyof Routes;
export type Method = "get" | "post" | "put" | "patch" | "delete";
export type Route<M extends Method> = {
  [P in keyof Routes]: Operation<M, P> extends { responses: unknown } ? P : never;
}[keyof Routes];
type Operation<M extends Method, P> = P extends keyof Routes ? (M extends keyof Routes[P] ? Routes[P][M] : undefined) : never;

export type Value = string | number | boolean | null | undefined;

/** The parameters of the path and of the query in one object. The node checks their values, which mostly come from the address. */
export type Parameters<M extends Method, P> =
  Operation<M, P> extends { parameters: { path?: infer InPath; query?: infer InQuery } }
    ? Named<InPath> & Partial<Named<InQuery>>
    : never;
type Named<T> = [NonNullable<T>] extends [never] ? unknown : { [Name in keyof NonNullable<T>]: Value };

type Json<T> = T extends { content: { "application/json": infer Content } } ? Content : undefined;

export type Body<M extends Method, P> = Operation<M, P> extends { requestBody?: infer Request } ? Json<Request> : undefined;

/** The body of the first status of success. */
export type Answer<M extends Method, P> =
  Operation<M, P> extends { responses: infer All } ? (All extends { 200: infer Ok } ? Json<Ok> : Json<All[keyof All]>) : never;
