import { join } from 'node:path'
import { defineConfig } from 'vite'

/**
 * Builds the page into the folder that `lib/http/page-files.ts` reads. The page has no inline scripts or styles and
 * loads nothing from other servers, as its content security policy demands.
 */
export default defineConfig({
  root: import.meta.dirname,
  // relative, so that a proxy can show the page below any path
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
