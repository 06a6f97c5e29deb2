import { extname } from 'node:path'
import { gzipSync } from 'node:zlib'
import type { Exchange } from './exchange.js'

const mediaTypes: ReadonlyMap<string, string> = new Map([
  ['.html', 'text/html; charset=utf-8'],
  ['.js', 'text/javascript; charset=utf-8'],
  ['.css', 'text/css; charset=utf-8'],
  ['.svg', 'image/svg+xml'],
])

/**
 * The dashboard's Content Security Policy, which only allows scripts, styles and connections from this peer. Names and
 * values from other peers therefore can't run as scripts, even if the page were to insert them as markup.
 */
const securityPolicy = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "img-src 'self'",
  "connect-src 'self'",
  "base-uri 'none'",
  "form-action 'none'",
  "frame-ancestors 'none'",
  "require-trusted-types-for 'script'",
  "trusted-types 'none'",
].join('; ')

interface DashboardFile {
  readonly mediaType: string
  readonly bytes: Buffer
  readonly gzipped: Buffer
}

/** Serves the dashboard's files, as built by Vite, from memory. */
export class Dashboard {
  readonly #files: ReadonlyMap<string, DashboardFile>

  private constructor(files: ReadonlyMap<string, DashboardFile>) {
    this.#files = files
  }

  /**
   * Loads and compresses the files. Resolves with undefined if the dashboard has not been built.
   *
   * @param read returns the file contents, keyed by file name
   */
  static async load(
    read = async (): Promise<ReadonlyMap<string, Buffer>> => (await import('./page-files.js')).readPage(),
  ): Promise<Dashboard | undefined> {
    const built = await read()
    if (!built.has('index.html')) return undefined
    return new Dashboard(
      new Map(
        [...built].flatMap(([name, bytes]): [string, DashboardFile][] => {
          const mediaType = mediaTypes.get(extname(name))
          return mediaType === undefined ? [] : [[name, { mediaType, bytes, gzipped: gzipSync(bytes, { level: 9 }) }]]
        }),
      ),
    )
  }

  /** Responds with the HTML page. */
  sendHTML(exchange: Exchange): void {
    this.#sendFile(exchange, 'index.html', {
      'content-security-policy': securityPolicy,
      vary: 'accept, accept-encoding',
    })
  }

  /** Responds with one of the dashboard's scripts, stylesheets or images. Returns false if there is no such file. */
  file(exchange: Exchange, name: string): boolean {
    // File names include a content hash, so clients can cache them indefinitely.
    const cacheHeaders = { 'cache-control': 'public, max-age=31536000, immutable', vary: 'accept-encoding' }
    return name !== 'index.html' && this.#sendFile(exchange, name, cacheHeaders)
  }

  #sendFile({ request, response }: Exchange, name: string, headers: Readonly<Record<string, string>>): boolean {
    const file = this.#files.get(name)
    if (!file) return false
    const acceptsGzip = /\bgzip\b(?!\s*;\s*q=0(\.0*)?\s*(,|$))/.test(
      request.headers['accept-encoding']?.toString() ?? '',
    )
    const body = acceptsGzip ? file.gzipped : file.bytes
    const encoding = acceptsGzip ? { 'content-encoding': 'gzip' } : {}
    const length = String(body.length)
    response.writeHead(200, { ...headers, ...encoding, 'content-type': file.mediaType, 'content-length': length })
    response.end(body)
    return true
  }
}
