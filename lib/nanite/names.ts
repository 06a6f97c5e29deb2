import { invalidArgument } from '../common/arguments.js'

/** Longest route, in characters. */
const maxRouteLength = 1_024

/**
 * The default prefix of a class: `foo_bar` for `FooBar`, `headline_cnn_news` for `HeadlineCNNNews`, `foo_bar/baz` for
 * `FooBar::Baz`.
 */
export function defaultPrefix(className: string): string {
  return className
    .replaceAll('::', '/')
    .replaceAll(/([A-Z]+)([A-Z][a-z])/g, '$1_$2')
    .replaceAll(/([a-z\d])([A-Z])/g, '$1_$2')
    .toLowerCase()
}

/** The route of a method: `/foo/bar`. */
export function toRoute(prefix: string, method: string): string {
  return `/${prefix}/${method}`.replaceAll(/\/+/g, '/')
}

/** @throws TelepathineError `ERR_KEY` */
export function checkRoute(type: unknown): string {
  if (typeof type === 'string' && type !== '' && type.length <= maxRouteLength) return type
  throw invalidArgument('type', type, "a route such as '/foo/bar'", 'ERR_KEY')
}

/** @throws TelepathineError `ERR_KEY` */
export function checkPrefix(prefix: unknown): string {
  const bare = typeof prefix === 'string' ? prefix.replaceAll(/\/+/g, '/').replaceAll(/^\/|\/$/g, '') : ''
  if (bare !== '' && bare.length <= maxRouteLength / 2) return bare
  throw invalidArgument('prefix', prefix, "a string such as 'foo' or 'foo/bar'", 'ERR_KEY')
}
