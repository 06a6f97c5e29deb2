/** Fails if a Markdown page of an installed package links to a file or heading that the package doesn't contain. */
import assert from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { brokenLinks } from '../fixtures/pages.js'

const root = process.argv[2]!
const pages = readdirSync(root, { recursive: true, encoding: 'utf8' }).filter(
  (file) => file.endsWith('.md') && !file.startsWith('node_modules'),
)
assert.ok(pages.includes('README.md'), `${root} has no README.md`)
assert.deepEqual(
  pages.flatMap((page) => brokenLinks(page, root).map((link) => `${page}: ${link}`)),
  [],
)
console.log(`links: none broken in the ${pages.length} packed pages`)
