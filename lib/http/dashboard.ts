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
 * The content security policy of the page. It allows only scripts, styles and connections of this peer. Names and
 * values from other peers could not run as scripts even if the page inserted them as markup.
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

interface PageFile {
  readonly mediaType: string
  readonly bytes: Buffer
  readonly gzipped: Buffer
}

/** Serves the files of the dashboard, which vite built, from memory. */
export class Dashboard {
  readonly #files: ReadonlyMap<string, PageFile>

  private constructor(files: ReadonlyMap<string, PageFile>) {
    this.#files = files
  }

  /**
   * Loads and compresses the files. Resolves with undefined if the page is not built.
   *
   * @param read returns the files by name
   */
  static async load(
    read = async (): Promise<ReadonlyMap<string, Buffer>> => (await import('./page-files.js')).readPage(),
  ): Promise<Dashboard | undefined> {
    const built = await read()
    if (!built.has('index.html')) return undefined
    return new Dashboard(
      new Map(
        [...built].flatMap(([name, bytes]): [string, PageFile][] => {
          const mediaType = mediaTypes.get(extname(name))
          return mediaType === undefined ? [] : [[name, { mediaType, bytes, gzipped: gzipSync(bytes, { level: 9 }) }]]
        }),
      ),
    )
  }

  /** Answers with the HTML page. */
  sendPage(exchange: Exchange): void {
    this.#send(exchange, 'index.html', { 'content-security-policy': securityPolicy, vary: 'accept, accept-encoding' })
  }

  /** Answers with a script, style or image of the page. Returns false if no file has this name. */
  file(exchange: Exchange, name: string): boolean {
    // file names contain a hash of the content, so clients may cache them for ever
    const cacheHeaders = { 'cache-control': 'public, max-age=31536000, immutable', vary: 'accept-encoding' }
    return name !== 'index.html' && this.#send(exchange, name, cacheHeaders)
  }

  #send({ request, response }: Exchange, name: string, headers: Readonly<Record<string, string>>): boolean {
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
