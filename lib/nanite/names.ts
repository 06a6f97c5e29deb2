import { invalidArgument } from '../common/arguments.js'

/** Maximum length of a route, in characters. */
const maxRouteLength = 1_024

/**
 * Returns the default route prefix for a class: `foo_bar` for `FooBar`, `headline_cnn_news` for `HeadlineCNNNews`, and
 * `foo_bar/baz` for `FooBar::Baz`.
 */
export function defaultPrefix(className: string): string {
  return className
    .replaceAll('::', '/')
    .replaceAll(/([A-Z]+)([A-Z][a-z])/g, '$1_$2')
    .replaceAll(/([a-z\d])([A-Z])/g, '$1_$2')
    .toLowerCase()
}

/** Returns the route for a method, such as `/foo/bar`. */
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
