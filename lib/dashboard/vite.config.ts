import { join } from 'node:path'
import { defineConfig } from 'vite'

/**
 * Builds the dashboard into the directory that `lib/http/page-files.ts` reads. As its Content Security Policy requires,
 * the page has no inline scripts or styles and loads nothing from other servers.
 */
export default defineConfig({
  root: import.meta.dirname,
  // Use relative URLs, so that a proxy can serve the page under any path.
  base: './',
  experimental: {
    renderBuiltUrl: (name, { hostType }) => (hostType === 'html' ? `dashboard/${name}` : { relative: true }),
  },
  clearScreen: false,
  logLevel: 'warn',
  build: {
    outDir: join(import.meta.dirname, '../../dist/dashboard'),
    emptyOutDir: true,
    assetsDir: '.',
    assetsInlineLimit: 0,
    modulePreload: false,
    target: 'es2022',
    reportCompressedSize: false,
  },
})
