// Reads the output of `npm audit --json`, and fails if a production dependency or a bundled package is vulnerable.
import { readFileSync } from 'node:fs'

const [report, lock] = [process.argv[2], 'package-lock.json'].map(file => JSON.parse(readFileSync(file, 'utf8')))
const bundled = readFileSync('dist/licenses.txt', 'utf8').matchAll(/^=== (\S+)/gm)
const used = new Set(Array.from(bundled, ([, name]) => `node_modules/${name}`))
for (const [path, { dev }] of Object.entries(lock.packages)) if (!dev) used.add(path)
const vulnerabilities = Object.values(report.vulnerabilities).filter(({ nodes }) => nodes.some(path => used.has(path)))
for (const { name, severity, via } of vulnerabilities) console.log(`failed: ${name}: ${severity}`, via)
if (vulnerabilities.length === 0) console.log(`no known vulnerability in ${used.size} packages`)
process.exitCode = vulnerabilities.length === 0 ? 0 : 1
