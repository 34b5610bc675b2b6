<?php
// Counts each user's page views in the session. A warning becomes part of the page, which the test then rejects.
ini_set("display_errors", "1");
ini_set("session.save_handler", "memcached");
ini_set("session.save_path", "127.0.0.1:11211");
session_start();
echo $_SESSION["views"] = ($_SESSION["views"] ?? 0) + 1;
session_write_close();
