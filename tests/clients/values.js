// Values and functions shared by the Node programs.
'use strict';
const assert = require('assert');

exports.address = `127.0.0.1:${process.env.PORT}`;
exports.guarded = `127.0.0.1:${process.env.GUARDED_PORT}`;
exports.large = '0123456789abcdef'.repeat(60000);
exports.unicode = 'größer, 大きい, 🦀';

// Calls a callback-style method and returns a promise.
exports.call = (owner, name, ...args) =>
    new Promise((resolve, reject) =>
        owner[name](...args, (error, value) => (error ? reject(error) : resolve(value))));

exports.run = (main) =>
    main().then(
        (summary) => { console.log(summary); process.exit(0); },
        (error) => { console.error(error); process.exit(1); });

exports.same = (found, expected, what) => assert.deepStrictEqual(found, expected, what);
